package diagnose

import (
	"cmp"
	"net"

	"github.com/forestall/forestall/api/forestall"
)

// ChangeSpec returns the remedy for a warning that a change of a group's spec resolves.
func ChangeSpec(change string) string {
	return change + " in the spec, then run: forestall group apply -f FILE"
}

// Spec checks the choices in a group's spec: its data-loss policy, its router and its encryption.
func (r *Report) Spec(s forestall.GroupSpec) {
	can := s.Capabilities()
	check := func(name string, ok bool, detail, change string) {
		if ok {
			r.Pass(name)
		} else {
			r.Advise(name, "group", string(s.ID), detail, ChangeSpec(change))
		}
	}
	if database := can.HoldsData && can.Migration == nil && !can.FixedMembers; database {
		_, chosen := s.Policy.AutonomyFor[forestall.Failover]
		change := "set policy.autonomy_for.failover to auto (accepts the loss) or recommend"
		if can.Keys.Sync != "" {
			change = "set " + can.Keys.Sync + " to 1, or " + change
		}
		check("data-loss", can.Sync.Standbys > 0 || chosen, "replication is asynchronous, so a failover may lose acknowledged writes", change)
		check("routing", s.Listen != nil, "clients bypass the router, so nothing checks that they reach the current primary", "set listen.address")
	}
	if detail, change, known := plaintext(s); known {
		check("encryption", detail == "", detail, change)
	}
}

// plaintext describes the traffic of a group that crosses the network unencrypted, and the change
// that encrypts it. Where the workload decides that on its own, known is false.
func plaintext(s forestall.GroupSpec) (detail, change string, known bool) {
	l := cmp.Or(s.Listen, new(forestall.ListenSpec))
	decoded := l.IsHTTP() || l.Protocol == forestall.ProtocolPostgres
	host, _, _ := net.SplitHostPort(l.Address)
	remote := host != "localhost" && !net.ParseIP(host).IsLoopback()
	switch {
	case s.Postgres != nil && s.Postgres.TLS == "" && s.Postgres.Settings["ssl"] == "" && s.Postgres.Adopt == nil:
		if change = "set postgres.tls to issued"; decoded && remote {
			change += " and listen.tls to terminate"
		}
		return "client and replication traffic is unencrypted", change, true
	case s.Redis != nil && s.Redis.TLS == nil:
		return "client and replication traffic is unencrypted", "set redis.tls", true
	case decoded && remote && l.TLS != forestall.TLSTerminate && l.TLS != forestall.TLSPass:
		return "the router accepts unencrypted connections from other hosts", "set listen.tls to terminate", true
	}
	return "", "", decoded || s.Redis != nil || s.Postgres != nil && s.Postgres.TLS != ""
}
