// Package netallow restricts the addresses on which an agent listens, and to which it
// connects, on behalf of group specs.
package netallow

import (
	"errors"
	"net"
	"net/netip"
	"path"
	"slices"
	"strconv"
	"strings"
)

// Any stands for every host or every port.
const Any = "*"

// List holds the permitted addresses. A nil List permits all, and an empty one none.
type List []rule

// rule matches the hosts of either network or name.
type rule struct {
	network     netip.Prefix
	name        string // a pattern, or Any
	first, last uint64 // ports
}

const maxPort = 65535

var errEntry = errors.New("use HOST:PORT, such as 10.0.0.0/16:*, [fd00::/64]:80 or *.example.com:9000-9100")

// Parse reads entries of the form HOST:PORT. HOST is an IP address, a CIDR range, a name
// pattern or *. PORT is a number, a range or *. Invalid entries permit nothing.
func Parse(entries []string) (list List, err error) {
	if entries != nil {
		list = List{}
	}
	for _, entry := range entries {
		if r, ok := parseRule(entry); ok {
			list = append(list, r)
		} else {
			err = errEntry
		}
	}
	return list, err
}

func parseRule(entry string) (r rule, ok bool) {
	host, ports, err := net.SplitHostPort(entry)
	if err != nil {
		return r, false
	}
	if r.last = maxPort; ports != Any {
		first, last, isRange := strings.Cut(ports, "-")
		if !isRange {
			last = first
		}
		var firstErr, lastErr error
		r.first, firstErr = strconv.ParseUint(first, 10, 16)
		r.last, lastErr = strconv.ParseUint(last, 10, 16)
		if firstErr != nil || lastErr != nil || r.first > r.last {
			return r, false
		}
	}
	if ip, err := netip.ParseAddr(host); err == nil {
		ip = ip.Unmap()
		r.network, err = ip.Prefix(ip.BitLen())
		return r, err == nil
	}
	if r.network, err = netip.ParsePrefix(host); err == nil {
		return r, !r.network.Addr().Is4In6()
	}
	r.name = canonical(host)
	// A pattern such as 10.0.* would match names, which is never what its author meant.
	return r, r.name == Any || strings.Trim(r.name, "0123456789.*") != "" && strings.Trim(r.name, "abcdefghijklmnopqrstuvwxyz0123456789-_.*") == ""
}

func canonical(name string) string { return strings.TrimSuffix(strings.ToLower(name), ".") }

// Permits reports whether an entry matches host:port as it is written. A name is not
// resolved, so only a name pattern or * matches it.
func (l List) Permits(address string) bool {
	host, _, _ := net.SplitHostPort(address)
	ip, err := netip.ParseAddr(host)
	ip = ip.Unmap().WithZone("")
	return l.has(address, func(r rule) bool {
		switch {
		case r.name == Any:
			return true
		case host == "" || ip.IsUnspecified(): // all interfaces, in both address families
			return r.network.Addr().IsUnspecified() && (r.network.IsSingleIP() || r.network.Bits() == 0)
		case err == nil:
			return r.network.Contains(ip)
		}
		matches, _ := path.Match(r.name, canonical(host)) // parseRule has checked the pattern
		return matches
	})
}

// MayPermit is like Permits, but gives the benefit of the doubt to a name that could
// resolve to a permitted address, and to the host Any.
func (l List) MayPermit(address string) bool {
	host, _, _ := net.SplitHostPort(address)
	_, err := netip.ParseAddr(host)
	return l.Permits(address) || host != "" && err != nil && l.has(address, func(r rule) bool { return host == Any || r.name == "" })
}

// has reports whether a rule matches the port of address and satisfies host. A port
// that is not a number, such as Any, needs a rule for all ports.
func (l List) has(address string, host func(rule) bool) bool {
	_, text, _ := net.SplitHostPort(address)
	first, err := strconv.ParseUint(text, 10, 16)
	last := first
	if err != nil {
		first, last = 1, maxPort
	}
	return l == nil || slices.ContainsFunc(l, func(r rule) bool { return r.first <= first && last <= r.last && host(r) })
}
