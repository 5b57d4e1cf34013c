package follow

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strconv"
)

// Resolve resolves an endpoint's host:port. If there are several addresses it returns
// the lowest, so that the result is stable.
func Resolve(ctx context.Context, address string) (netip.AddrPort, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return netip.AddrPort{}, err
	}
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return netip.AddrPort{}, err
	}
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host) // returns an IP literal unchanged
	if err != nil {
		return netip.AddrPort{}, err
	}
	return netip.AddrPortFrom(slices.MinFunc(ips, netip.Addr.Compare).Unmap(), uint16(n)), nil
}
