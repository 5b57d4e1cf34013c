package forestall

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"strings"
)

// Values of the Affinity and ProxyProtocol fields of ListenSpec.
const (
	AffinityCookie  = "cookie"
	AffinitySource  = "source"
	ProxyProtocolV1 = "v1"
	ProxyProtocolV2 = "v2"
)

// CanonicalHost returns a host name in the form that routers compare: in lower case and
// without a trailing dot.
func CanonicalHost(name string) string { return strings.TrimSuffix(strings.ToLower(name), ".") }

// ProxyProtocol returns the version of the PROXY protocol that the group's resources expect,
// or "" if they expect none.
func (s GroupSpec) ProxyProtocol() string {
	if s.Listen == nil {
		return ""
	}
	return s.Listen.ProxyProtocol
}

// Mode describes what a router reads from a new connection. Groups can share an address only
// if their modes are equal.
func (l ListenSpec) Mode() string {
	if l.IsHTTP() {
		l.Protocol = ProtocolHTTP
	}
	mode := "protocol: " + cmp.Or(l.Protocol, ProtocolTCP)
	if l.TLS == TLSTerminate {
		mode += " with tls: terminate"
	}
	return mode
}

var hostPattern = regexp.MustCompile(`^(\*|[a-z0-9_-]{1,63})(\.[a-z0-9_-]{1,63})*$`)

func (l ListenSpec) validateHosts(f *fieldChecker) {
	if len(l.Hosts) > 0 && (l.Protocol == ProtocolPostgres || l.ReadOnly != nil) {
		f.add("listen.hosts", l.Hosts, "remove this field and give the database its own port; it is not supported with protocol postgres or read_only")
	}
	seen := map[string]bool{}
	for i, written := range l.Hosts {
		field, name := fmt.Sprintf("listen.hosts[%d]", i), CanonicalHost(written)
		_, notAddress := netip.ParseAddr(name)
		switch {
		case notAddress == nil:
			f.add(field, written, `use a host name, or "*" for clients that connect by IP address; listen.nodes selects the nodes that route`)
		case len(name) > 253 || !hostPattern.MatchString(name):
			f.add(field, written, `use one name without scheme, port or path, such as shop.example.com, "*.example.com" or "*"; write international names in Punycode (xn--)`)
		case seen[name]:
			f.add(field, written, "remove the duplicate; case and a trailing dot are ignored")
		}
		seen[name] = true
	}
}

// validateRouting checks the fields that select a group and an endpoint for a client.
func (s GroupSpec) validateRouting(f *fieldChecker) {
	l := s.Listen
	if strings.EqualFold(l.Protocol, "udp") {
		f.add("listen.protocol", l.Protocol, "UDP is not routed; remove the listen section and direct clients with DNS or a floating address")
	} else {
		oneOf(f, "listen.protocol", cmp.Or(l.Protocol, ProtocolTCP), ProtocolTCP, ProtocolHTTP, ProtocolHTTP2, ProtocolGRPC, ProtocolPostgres)
	}
	l.validateHosts(f)
	l.validateHTTP(f)
	if l.Affinity != "" {
		oneOf(f, "listen.affinity", l.Affinity, AffinityCookie, AffinitySource)
		switch {
		case s.WriterPolicy == Single:
			f.add("listen.affinity", l.Affinity, "remove this field or set writer_policy: multi; a single-writer group has only one active endpoint")
		case l.Protocol == ProtocolPostgres:
			f.add("listen.affinity", l.Affinity, "set listen.protocol to tcp or http, or remove this field")
		case l.Affinity == AffinityCookie && !l.IsHTTP():
			f.add("listen.affinity", l.Affinity, "use source, or set listen.protocol: http")
		case l.Affinity == AffinitySource && l.Balance == BalanceAdaptive:
			f.add("listen.balance", l.Balance, "remove this field; affinity: source needs the same weights on every router")
		case l.HedgeAfter != 0 || l.Prefer != "":
			f.add("listen.affinity", l.Affinity, "remove this field, or remove listen.hedge_after and listen.prefer; they send a client to other endpoints")
		}
	}
	if l.ProxyProtocol != "" {
		oneOf(f, "listen.proxy_protocol", l.ProxyProtocol, ProxyProtocolV1, ProxyProtocolV2)
		if s.replicates() || l.Protocol == ProtocolPostgres {
			f.add("listen.proxy_protocol", l.ProxyProtocol, "remove this field; the database drivers do not support the PROXY protocol")
		}
	}
}
