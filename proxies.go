package forestall

import (
	"fmt"
	"net/netip"
	"slices"
)

// Trusts reports whether addr is in TrustedProxies.
func (l ListenSpec) Trusts(addr netip.Addr) bool {
	addr = addr.Unmap().WithZone("")
	return slices.ContainsFunc(l.TrustedProxies, func(s string) bool {
		p, err := parseRange(s)
		return err == nil && p.Contains(addr)
	})
}

// parseRange parses a CIDR range or a single IP address.
func parseRange(s string) (netip.Prefix, error) {
	if a, err := netip.ParseAddr(s); err == nil {
		a = a.Unmap()
		return a.Prefix(a.BitLen())
	}
	return netip.ParsePrefix(s)
}

func (l ListenSpec) validateTrustedProxies(f *fieldChecker) {
	if len(l.TrustedProxies) > 0 && l.Protocol != ProtocolHTTP {
		f.add("listen.trusted_proxies", l.TrustedProxies, "use listen.protocol: http, or leave it out")
	}
	for i, s := range l.TrustedProxies {
		if p, err := parseRange(s); err != nil || p.Addr().Is4In6() {
			f.add(fmt.Sprintf("listen.trusted_proxies[%d]", i), s, "use an IP address or a CIDR range, such as 10.0.0.0/24")
		}
	}
}
