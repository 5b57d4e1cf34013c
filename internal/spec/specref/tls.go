package specref

import (
	"strings"

	"github.com/forestall/forestall/api/forestall"
)

// DatabaseTLS describes the certificates that a spec gives to a database server.
type DatabaseTLS struct {
	CertFile, CAFile string // empty if the spec names none
	Issued           bool   // the certificate is from the cluster's CA
	Verified         bool   // standbys verify it
}

// DatabaseTLSOf returns the zero value unless spec is that of a database.
func DatabaseTLSOf(spec forestall.GroupSpec) DatabaseTLS {
	switch {
	case spec.Postgres != nil:
		p, issued := spec.Postgres, spec.Postgres.TLS == forestall.TLSIssued
		return DatabaseTLS{settingOf(p.Settings, "ssl_cert_file"), settingOf(p.Settings, "ssl_ca_file"), issued, issued || strings.HasPrefix(p.SSLMode, "verify")}
	case spec.MySQL != nil:
		issued := spec.MySQL.TLS == forestall.TLSIssued
		return DatabaseTLS{CertFile: settingOf(spec.MySQL.Settings, "ssl_cert"), CAFile: settingOf(spec.MySQL.Settings, "ssl_ca"), Issued: issued, Verified: issued}
	case spec.Redis != nil && spec.Redis.TLS != nil:
		return DatabaseTLS{CertFile: spec.Redis.TLS.CertFile, CAFile: spec.Redis.TLS.CAFile, Verified: true}
	}
	return DatabaseTLS{}
}

// ReplicatesWithIssuedTLS reports whether standbys verify their source against the cluster's CA.
func ReplicatesWithIssuedTLS(spec forestall.GroupSpec) bool {
	return DatabaseTLSOf(spec).Issued || spec.HasSecondTLSPort()
}

func settingOf(settings map[string]string, name string) string {
	for key, value := range settings {
		if strings.EqualFold(strings.ReplaceAll(key, "-", "_"), name) {
			return value
		}
	}
	return ""
}
