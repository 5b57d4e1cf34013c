package specref

import (
	"cmp"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
)

// Plaintext is traffic of a group that crosses the network without encryption.
type Plaintext struct {
	Path   string // such as "replication"
	Change string // to the spec, which encrypts it
}

// AwaitsCertificate reports whether a resource's pending change is the one that encrypts its replication.
func AwaitsCertificate(field string) bool { return field == "mysql.tls" }

// PlaintextOf lists the unencrypted paths of a group. It omits the connections that a router passes through,
// because only their clients know whether they use TLS. awaitsRestart is true while a server lacks its certificate.
func PlaintextOf(s forestall.GroupSpec, awaitsRestart bool) (all []Plaintext) {
	add := func(applies bool, path, change string) {
		if applies {
			all = append(all, Plaintext{path, change})
		}
	}
	switch p, m, r := s.Postgres, s.MySQL, s.Redis; {
	case p != nil && p.TLS != forestall.TLSIssued && slices.Contains([]string{"", "prefer", "disable"}, p.SSLMode):
		ssl := strings.ToLower(settingOf(p.Settings, "ssl"))
		path := "replication"
		if ssl == "" && p.SSLMode != "disable" && (p.Adopt != nil || p.StandbyOf != "") {
			path += ", unless the primary has ssl = on"
		}
		add(p.SSLMode == "disable" || !slices.Contains([]string{"on", "true", "yes", "1"}, ssl), path, "set postgres.tls to issued")
	case m != nil && m.TLS != forestall.TLSIssued:
		add(settingOf(m.Settings, "ssl_cert") == "", "replication, unless the servers have certificates of their own", "set mysql.tls to issued")
	case m != nil:
		add(awaitsRestart, "replication, until the servers have been restarted", "")
	case r != nil && r.TLS == nil:
		add(r.ReplicationTLS != forestall.TLSIssued, "replication and probes", "set redis.replication_tls to issued")
		add(s.Listen != nil && !s.RoutesToRedisTLS(), "routers to the instances", "set listen.backend_tls to verify-full")
		add(s.Listen == nil || !s.Listen.IsLoopback(), "the connections of clients", "set listen.address to 127.0.0.1, or create the group with redis.tls")
	}
	if s.Libvirt != nil {
		add(!s.Libvirt.Migration.Encrypts(), "VM migration", "set libvirt.migration.tls to true")
		add(strings.HasPrefix(s.Libvirt.Migration.URI, "qemu+tcp:"), "the libvirt connection for migrations", "use qemu+ssh or qemu+tls in libvirt.migration.uri")
	}
	if l := s.Listen; l != nil && (l.IsHTTP() || l.Protocol == forestall.ProtocolPostgres) && l.TLS != forestall.TLSPass {
		add(l.TLS != forestall.TLSTerminate && !l.IsLoopback(), "clients to the routers", "set listen.tls to terminate")
		add(cmp.Or(s.BackendTLS(), forestall.BackendTLSDisable) == forestall.BackendTLSDisable, "routers to the instances", "set listen.backend_tls")
	}
	for _, p := range s.Probes {
		add(p.Options["token_file"] != "" && cmp.Or(p.Options["tls"], "off") == "off" && p.Vantage != "own", "the token of probe "+p.Name, "set options.tls in that probe")
	}
	return all
}
