package forestall

import "cmp"

// TLSTerminate is the value of ListenSpec.TLS with which the router terminates TLS.
const TLSTerminate = "terminate"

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
	issued := s.Postgres != nil && s.Postgres.TLS == TLSIssued
	switch l := s.Listen; {
	case l == nil:
		return ""
	case l.BackendTLS == "" && l.Protocol == ProtocolPostgres && l.TLS != TLSPass && issued:
		return BackendTLSVerifyFull
	default:
		return l.BackendTLS
	}
}

func (l ListenSpec) validateTLS(f *fieldChecker) {
	layer7 := l.IsHTTP() || l.Protocol == ProtocolPostgres
	switch {
	case l.TLS == TLSTerminate && !layer7:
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
	if mode != BackendTLSDisable && (!layer7 || l.TLS == TLSPass) {
		f.add("listen.backend_tls", mode, "remove this field; with protocol tcp or tls: pass, the client negotiates TLS with the backend")
	}
	if l.BackendCAFile != "" && mode != BackendTLSVerifyCA && mode != BackendTLSVerifyFull {
		f.add("listen.backend_ca_file", l.BackendCAFile, "set listen.backend_tls to verify-ca or verify-full, or remove this field")
	}
	f.optionalPath("listen.cert_file", l.CertFile)
	f.optionalPath("listen.key_file", l.KeyFile)
	f.optionalPath("listen.backend_ca_file", l.BackendCAFile)
}
