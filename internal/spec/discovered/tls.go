package discovered

import (
	"cmp"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
)

// A new database group replicates over TLS with certificates from the cluster's CA, unless its spec or one
// of its hosts has a reason against that. The choice is stored in the spec.

// tlsOf returns the field that selects issued certificates, or nil unless spec is that of a database. It
// copies the field's section.
func tlsOf(spec *forestall.GroupSpec) *string {
	switch path, _ := programOf(spec); {
	case path == nil:
		return nil
	case spec.Driver == Postgres:
		return &spec.Postgres.TLS
	case spec.Driver == MySQL:
		return &spec.MySQL.TLS
	}
	return &spec.Redis.ReplicationTLS
}

// TLSKey returns the key that selects issued certificates for a database.
func TLSKey(spec forestall.GroupSpec) string {
	if spec.Redis != nil {
		return "redis.replication_tls"
	}
	return spec.Driver + ".tls"
}

// OmitsTLS reports whether spec is that of a database, and leaves its TLS to the default.
func OmitsTLS(spec forestall.GroupSpec) bool {
	if field := tlsOf(&spec); field == nil || *field != "" {
		return false
	}
	issued := WithIssuedTLS(spec).WithDefaults()
	if p := issued.Postgres; p != nil && (slices.ContainsFunc(p.HBA, func(rule string) bool { return strings.HasPrefix(strings.TrimSpace(rule), "hostnossl") }) ||
		spec.Listen != nil && spec.Listen.BackendCAFile != "") {
		return false
	}
	for name := range cmp.Or(issued.Postgres, new(forestall.PostgresSpec)).Settings { // validation knows only the usual case
		if slices.Contains([]string{"ssl", "ssl_cert_file", "ssl_key_file"}, strings.ToLower(name)) {
			return false
		}
	}
	return issued.Validate() == nil // it rejects the settings with which a group has its own TLS, or none
}

// WithIssuedTLS returns the spec of a database with issued certificates.
func WithIssuedTLS(spec forestall.GroupSpec) forestall.GroupSpec {
	*tlsOf(&spec) = forestall.TLSIssued
	return spec
}

// KeepTLS gives spec the issued certificates of the stored spec, unless it states its own choice.
func KeepTLS(stored, spec forestall.GroupSpec) forestall.GroupSpec {
	if field := tlsOf(&stored); field != nil && *field == forestall.TLSIssued && OmitsTLS(spec) {
		return WithIssuedTLS(spec)
	}
	return spec
}

// UnseenTLSObstacle returns why issued certificates could break a running group although its hosts report no obstacle, or "".
func UnseenTLSObstacle(spec forestall.GroupSpec) string {
	if p := spec.Postgres; p != nil && p.Adopt != nil {
		return "the adopted server's pg_hba.conf may treat the routers differently once they use TLS"
	}
	return ""
}
