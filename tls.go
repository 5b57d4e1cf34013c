package forestall

import (
	"cmp"
	"strings"
)

const (
	// TLSTerminate is the value of ListenSpec.TLS with which the router terminates TLS.
	TLSTerminate = "terminate"
	// TLSIssued is the value of PostgresSpec.TLS with which servers use certificates
	// from the cluster's CA.
	TLSIssued = "issued"
)

// Values of ListenSpec.BackendTLS. They have the meanings of libpq's sslmode.
const (
	BackendTLSDisable    = "disable"
	BackendTLSRequire    = "require"
	BackendTLSVerifyCA   = "verify-ca"
	BackendTLSVerifyFull = "verify-full"
)

// BackendTLS returns how routers encrypt connections to the group's resources, with
// the default applied. The empty string means that they do not.
func (s GroupSpec) BackendTLS() string {
	switch l := s.Listen; {
	case l == nil:
		return ""
	case l.BackendTLS == "" && l.Protocol == ProtocolPostgres && l.TLS != TLSPass && s.Postgres != nil && s.Postgres.TLS == TLSIssued:
		return BackendTLSVerifyFull
	default:
		return l.BackendTLS
	}
}

// UsesSecurityOptions reports whether s sets env_file or one of the TLS fields that
// require cluster feature version 5.
func (s GroupSpec) UsesSecurityOptions() bool {
	l := s.Listen
	return s.Process != nil && s.Process.EnvFile != "" || s.Postgres != nil && s.Postgres.TLS != "" ||
		l != nil && (l.TLS == TLSTerminate || l.CertFile+l.KeyFile+l.BackendTLS+l.BackendCAFile != "")
}

func (s GroupSpec) validateSecurityOptions(f *fieldChecker) {
	if p := s.Process; p != nil {
		f.optionalPath("process.env_file", p.EnvFile)
	}
	if p := s.Postgres; p != nil && p.TLS != "" {
		oneOf(f, "postgres.tls", p.TLS, TLSIssued)
		if p.SSLMode != "" && p.SSLMode != "prefer" && p.SSLMode != "require" {
			f.add("postgres.sslmode", p.SSLMode, "remove this field; with postgres.tls, replication is verified against the cluster's CA")
		}
		for _, name := range []string{"ssl", "ssl_cert_file", "ssl_key_file"} {
			if value, set := p.Settings[name]; set {
				f.add("postgres.settings."+name, value, "remove this setting or postgres.tls, which manages it")
			}
		}
	}
	if s.Listen != nil {
		s.Listen.validateTLS(f)
	}
}

func (l ListenSpec) validateTLS(f *fieldChecker) {
	parsed := l.Protocol == ProtocolHTTP || l.Protocol == ProtocolPostgres
	switch {
	case l.TLS == TLSTerminate && !parsed:
		f.add("listen.tls", l.TLS, "set listen.protocol to http or postgres; protocol tcp passes TLS through")
	case l.TLS != TLSTerminate && l.Protocol != ProtocolPostgres:
		f.onlyPostgres("listen.tls", l.TLS)
	}
	switch {
	case l.CertFile+l.KeyFile != "" && l.TLS != TLSTerminate:
		f.add("listen.cert_file", l.CertFile, "set listen.tls: terminate, or remove cert_file and key_file")
	case (l.CertFile == "") != (l.KeyFile == ""):
		f.add("listen.key_file", l.KeyFile, "set both listen.cert_file and listen.key_file")
	}
	mode := cmp.Or(l.BackendTLS, BackendTLSDisable)
	oneOf(f, "listen.backend_tls", mode, BackendTLSDisable, BackendTLSRequire, BackendTLSVerifyCA, BackendTLSVerifyFull)
	if mode != BackendTLSDisable && (!parsed || l.TLS == TLSPass) {
		f.add("listen.backend_tls", mode, "remove this field; with protocol tcp or tls: pass, the client negotiates TLS with the backend")
	}
	if l.BackendCAFile != "" && mode != BackendTLSVerifyCA && mode != BackendTLSVerifyFull {
		f.add("listen.backend_ca_file", l.BackendCAFile, "set listen.backend_tls to verify-ca or verify-full, or remove this field")
	}
	f.optionalPath("listen.cert_file", l.CertFile)
	f.optionalPath("listen.key_file", l.KeyFile)
	f.optionalPath("listen.backend_ca_file", l.BackendCAFile)
}

func (f *fieldChecker) optionalPath(field, path string) {
	if path != "" && !strings.HasPrefix(path, "/") {
		f.add(field, path, "use an absolute path")
	}
}
