package gossip

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"

	"github.com/hashicorp/memberlist"
)

// setAddresses sets the bind and advertise addresses, which memberlist accepts
// only as IP addresses.
func setAddresses(m *memberlist.Config, cfg Config) error {
	ctx := context.Background()
	bind, err := resolve(ctx, cfg.Bind)
	if err != nil {
		return fmt.Errorf("gossip %q: %w", cfg.Bind, err)
	}
	m.BindAddr, m.BindPort = bind.Addr().String(), int(bind.Port())
	switch {
	case cfg.Advertise != "":
		at, err := resolve(ctx, cfg.Advertise)
		if err != nil {
			return fmt.Errorf("gossip_advertise %q: %w", cfg.Advertise, err)
		}
		m.AdvertiseAddr, m.AdvertisePort = at.Addr().String(), int(at.Port())
	case bind.Addr().IsUnspecified() && bind.Port() != 0:
		host, _, err := net.SplitHostPort(cfg.Host)
		if err != nil {
			host = cfg.Host
		}
		// If the host name does not resolve to a usable address, let memberlist pick a private
		// one. Debian, for example, maps the machine's own name to a loopback address, which no
		// peer can reach.
		ip, err := lookup(ctx, host)
		if err == nil && !ip.IsUnspecified() && (!ip.IsLoopback() || host == ip.String() || host == "localhost") {
			m.AdvertiseAddr, m.AdvertisePort = ip.String(), m.BindPort
		}
	}
	return nil
}

// Wildcard reports whether address (host:port) stands for all interfaces or any
// port, and therefore cannot be advertised.
func Wildcard(address string) bool {
	host, port, err := net.SplitHostPort(address)
	return err == nil && (host == "" || port == "0" || net.ParseIP(host).IsUnspecified())
}

func resolve(ctx context.Context, address string) (netip.AddrPort, error) {
	host, p, err := net.SplitHostPort(address)
	if err != nil {
		return netip.AddrPort{}, err
	}
	port, err := strconv.ParseUint(p, 10, 16)
	if err != nil {
		return netip.AddrPort{}, fmt.Errorf("invalid port %q", p)
	}
	ip, err := lookup(ctx, host)
	return netip.AddrPortFrom(ip, uint16(port)), err
}

// lookup resolves host as net.Listen does: it prefers IPv4, and an empty host
// means all interfaces.
func lookup(ctx context.Context, host string) (netip.Addr, error) {
	if ip, err := netip.ParseAddr(cmp.Or(host, "0.0.0.0")); err == nil {
		return ip, nil
	}
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return netip.Addr{}, err
	}
	return ips[max(0, slices.IndexFunc(ips, func(ip netip.Addr) bool { return ip.Unmap().Is4() }))].Unmap(), nil
}
