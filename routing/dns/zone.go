package dns

import (
	"maps"
	"math/rand/v2"
	"net/netip"
	"strings"

	"github.com/miekg/dns"

	"github.com/forestall/forestall"
)

// target is an endpoint with a weight: others are in no answer.
type target struct {
	resource forestall.ResourceID
	address  netip.AddrPort
	weight   int // above 0
}

// node is what one name has.
type node struct {
	group   bool // it is a group's, and has services
	unknown bool // this agent has no route of the group; another may
	targets []target
}

// zone is what is answered; it is never changed.
type zone struct {
	apex   string // lower case, with its last dot
	ttl    uint32 // seconds
	hosts  []string
	serial uint32
	names  map[string]node // relative to apex
}

// names are GROUP and, for each target, RESOURCE.GROUP, to which services lead.
// What is between a name and the apex is there, too, and has nothing.
func names(groups []forestall.GroupID, routed map[forestall.GroupID][]target) map[string]node {
	all := map[string]node{}
	for _, g := range groups {
		targets, known := routed[g]
		for _, t := range targets {
			all[string(t.resource)+"."+string(g)] = node{targets: []target{t}}
		}
		all[string(g)] = node{group: true, unknown: !known, targets: targets}
	}
	for name := range maps.Clone(all) {
		for _, up, more := strings.Cut(name, "."); more; _, up, more = strings.Cut(up, ".") {
			if _, there := all[up]; !there {
				all[up] = node{}
			}
		}
	}
	return all
}

// answer is what the zone has to say to m.
func (z *zone) answer(m *dns.Msg) *dns.Msg {
	r := new(dns.Msg).SetReply(m)
	r.Compress = true
	if len(m.Question) != 1 { // the library checks only the count in the header
		r.Rcode = dns.RcodeFormatError
		return r
	}
	q := m.Question[0]
	name := strings.ToLower(q.Name)
	switch {
	case m.Opcode != dns.OpcodeQuery:
		r.Rcode = dns.RcodeNotImplemented
		return r
	case q.Qclass != dns.ClassINET || !dns.IsSubDomain(z.apex, name) || q.Qtype == dns.TypeAXFR || q.Qtype == dns.TypeIXFR:
		r.Rcode = dns.RcodeRefused
		return r
	case name == z.apex:
		r.Answer = z.top(q)
	default:
		z.below(r, q, strings.TrimSuffix(name, "."+z.apex))
	}
	r.Authoritative = r.Rcode != dns.RcodeServerFailure
	if len(r.Answer) == 0 && r.Authoritative {
		r.Ns = []dns.RR{z.soa(z.apex)} // that there is nothing may be believed for its TTL: RFC 2308
	}
	return r
}

func (z *zone) header(name string, kind uint16) dns.RR_Header {
	return dns.RR_Header{Name: name, Rrtype: kind, Class: dns.ClassINET, Ttl: z.ttl}
}

func (z *zone) soa(name string) dns.RR {
	return &dns.SOA{
		Hdr: z.header(name, dns.TypeSOA), Ns: z.hosts[0], Mbox: "hostmaster." + z.apex,
		Serial: z.serial, Refresh: 60, Retry: 60, Expire: 3600, Minttl: z.ttl,
	}
}

// top answers for the zone itself.
func (z *zone) top(q dns.Question) (out []dns.RR) {
	switch q.Qtype {
	case dns.TypeSOA, dns.TypeANY:
		return []dns.RR{z.soa(q.Name)}
	case dns.TypeNS:
		for _, host := range z.hosts {
			out = append(out, &dns.NS{Hdr: z.header(q.Name, dns.TypeNS), Ns: host})
		}
	}
	return out
}

func (z *zone) below(r *dns.Msg, q dns.Question, name string) {
	service, name := cutService(name)
	n, there := z.names[name]
	switch {
	case !there || service != "" && !n.group:
		r.Rcode = dns.RcodeNameError
	case n.unknown:
		r.Rcode = dns.RcodeServerFailure // a resolver asks another agent then
	case q.Qtype == dns.TypeSRV && n.group && service != "_tcp":
		z.services(r, q, name+"."+z.apex, n.targets)
	case service == "":
		r.Answer = z.addresses(q.Name, q.Qtype, drawn(n.targets))
	}
}

// cutService takes _SERVICE._tcp, or _tcp, off the front of a name. A group is the
// same whichever service it is asked for.
func cutService(name string) (service, rest string) {
	first, rest, _ := strings.Cut(name, ".")
	if first == "_tcp" {
		return first, rest
	}
	if after, ok := strings.CutPrefix(rest, "_tcp."); ok && strings.HasPrefix(first, "_") {
		return first, after
	}
	return "", name
}

// drawn leaves each target in as large a part of the answers as its weight is of
// the greatest: resolvers turn the order of addresses, and clients take any.
func drawn(all []target) (in []target) {
	most := 0
	for _, t := range all {
		most = max(most, t.weight)
	}
	for _, t := range all {
		if rand.IntN(most) < t.weight {
			in = append(in, t)
		}
	}
	return in
}

// addresses are the records of that type, A or AAAA, each address once.
func (z *zone) addresses(name string, kind uint16, of []target) (out []dns.RR) {
	seen := map[netip.Addr]bool{}
	for _, t := range of {
		ip := t.address.Addr()
		if seen[ip] {
			continue
		}
		seen[ip] = true
		switch {
		case ip.Is4() && (kind == dns.TypeA || kind == dns.TypeANY):
			out = append(out, &dns.A{Hdr: z.header(name, dns.TypeA), A: ip.AsSlice()})
		case ip.Is6() && (kind == dns.TypeAAAA || kind == dns.TypeANY):
			out = append(out, &dns.AAAA{Hdr: z.header(name, dns.TypeAAAA), AAAA: ip.AsSlice()})
		}
	}
	return out
}

// services answers with all targets, their ports and weights, by which the client
// draws (RFC 2782), and adds their addresses.
func (z *zone) services(r *dns.Msg, q dns.Question, group string, all []target) {
	for _, t := range all {
		host := string(t.resource) + "." + group
		r.Answer = append(r.Answer, &dns.SRV{Hdr: z.header(q.Name, dns.TypeSRV), Weight: uint16(t.weight), Port: t.address.Port(), Target: host}) //nolint:gosec // a percentage
		r.Extra = append(r.Extra, z.addresses(host, dns.TypeANY, []target{t})...)
	}
}
