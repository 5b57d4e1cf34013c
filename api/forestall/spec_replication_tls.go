package forestall

// tlsDisable is the value of postgres.tls, mysql.tls and redis.replication_tls that declines the default of
// new groups. The other value is TLSIssued.
const tlsDisable = "disable"

func (s GroupSpec) validateReplicationTLS(f *fieldChecker) {
	if p := s.Postgres; p != nil && p.TLS != "" {
		oneOf(f, "postgres.tls", p.TLS, TLSIssued, tlsDisable)
	}
	if m := s.MySQL; m != nil && m.TLS != "" {
		oneOf(f, "mysql.tls", m.TLS, TLSIssued, tlsDisable)
	}
	if r := s.Redis; r != nil && r.ReplicationTLS != "" {
		oneOf(f, "redis.replication_tls", r.ReplicationTLS, TLSIssued, tlsDisable)
	}
	if p := s.Postgres; p != nil && p.TLS == TLSIssued {
		if p.SSLMode != "" && p.SSLMode != "prefer" && p.SSLMode != "require" {
			f.add("postgres.sslmode", p.SSLMode, "remove this field; with postgres.tls, replication is verified against the cluster's CA")
		}
		rejectSettings(f, "postgres", "tls", p.Settings, "ssl", "ssl_cert_file", "ssl_key_file")
	}
	if m := s.MySQL; m != nil && m.TLS == TLSIssued {
		rejectSettings(f, "mysql", "tls", m.Options(), "ssl", "skip_ssl", "ssl_ca", "ssl_cert", "ssl_key")
	}
	if r := s.Redis; r != nil && r.ReplicationTLS == TLSIssued {
		if r.TLS != nil {
			f.add("redis.replication_tls", r.ReplicationTLS, "remove this field; redis.tls already encrypts replication")
		}
		rejectSettings(f, "redis", "replication_tls", r.Settings, "tls-cert-file", "tls-key-file", "tls-ca-cert-file", "tls-replication", "tls-auth-clients")
	}
}

// rejectSettings rejects the settings of a database that another field of its section manages.
func rejectSettings(f *fieldChecker, section, field string, settings map[string]string, names ...string) {
	for _, name := range names {
		if value, set := settings[name]; set {
			f.add(section+".settings."+name, value, "remove this setting or "+section+"."+field+", which manages it")
		}
	}
}
