package setup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/forestall/forestall/internal/spec/conf"
)

// Default ports.
const (
	APIPort    = 7400
	GossipPort = 7500
	PeerPort   = 7600
)

// HostPort joins a host and a port.
func HostPort(host string, port int) string { return net.JoinHostPort(host, strconv.Itoa(port)) }

func (h *Host) addServers(list string) error {
	for server := range strings.SplitSeq(list, ",") {
		server = strings.TrimSpace(server)
		host, port, err := net.SplitHostPort(server)
		if err != nil {
			host, port = strings.Trim(server, "[]"), strconv.Itoa(APIPort)
		}
		if _, err := strconv.ParseUint(port, 10, 16); err != nil || host == "" || strings.Contains(host, "/") {
			return errors.New("use HOST or HOST:PORT")
		}
		h.Servers = append(h.Servers, net.JoinHostPort(host, port))
	}
	return nil
}

// ChooseAddress checks Address, or detects it. Debian maps a host's own name to a loopback address,
// so that name is replaced by the host's IP address wherever this host uses it itself.
func (h *Host) ChooseAddress(ctx context.Context) (err error) {
	if _, _, err := net.SplitHostPort(h.Address); err == nil {
		return fmt.Errorf("-address %s: leave out the port", h.Address)
	}
	if h.Address = strings.Trim(h.Address, "[]"); h.Address != "" {
		err = CheckAddress(ctx, h.Address)
	}
	switch {
	case h.Address == "":
		if h.Address, err = h.detectAddress(ctx); err != nil {
			return err
		}
	case !errors.Is(err, ErrLoopbackName):
		if err != nil {
			return fmt.Errorf("-address: %w", err)
		}
	case h.Role == "server": // it listens on all interfaces, and only gossip needs an IP address
		h.gossipIP, _ = h.detectAddress(ctx) // without one, gossip chooses a private address
	default: // workloads listen on the agent's address
		ip, undetected := h.detectAddress(ctx)
		if undetected != nil {
			return fmt.Errorf("-address: %w", err)
		}
		fmt.Fprintf(h.Out, "%s is a loopback address on this host, so its address %s is used\n", h.Address, ip)
		h.Address = ip
	}
	for i, server := range h.Servers {
		if host, port, _ := net.SplitHostPort(server); errors.Is(CheckAddress(ctx, host), ErrLoopbackName) {
			h.Servers[i] = net.JoinHostPort(cmp.Or(h.installedAddress(), h.gossipIP, h.Address), port)
		}
	}
	return nil
}

// ErrLoopbackName is the error for a host name that resolves to a loopback address, as
// a Debian host's own name does by default.
var ErrLoopbackName = errors.New("workloads would be unreachable; map the name to this host's real address in /etc/hosts, or use the IP address")

// CheckAddress returns an error if host is unsuitable as this host's advertised address.
func CheckAddress(ctx context.Context, host string) error {
	found, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	switch {
	case err != nil:
		return fmt.Errorf("%w; add the name to DNS or /etc/hosts, or use the IP address", err)
	case found[0].Unmap().IsUnspecified():
		return fmt.Errorf("other hosts cannot connect to %s; use one of this host's addresses", host)
	case found[0].IsLoopback() && host != "localhost" && net.ParseIP(host) == nil:
		return fmt.Errorf("%s resolves to %s on this host, so %w", host, found[0].Unmap(), ErrLoopbackName)
	}
	return nil
}

// installedAddress returns the IP address that this host's server or agent already uses, if any.
func (h *Host) installedAddress() string {
	for _, name := range []string{"server.yaml", "agent.yaml"} {
		var other struct {
			Gossip     string `json:"gossip"`
			Advertised string `json:"gossip_advertise"`
		}
		path := filepath.Join(filepath.Dir(h.Config), name)
		if data, err := os.ReadFile(path); err != nil || conf.DecodeKnown(path, data, &other) != nil {
			continue
		}
		if at, err := netip.ParseAddrPort(cmp.Or(other.Advertised, other.Gossip)); err == nil && !at.Addr().IsLoopback() && IsLocal(at.Addr()) {
			return at.Addr().String()
		}
	}
	return ""
}

// detectAddress returns the address of this host's other role, or else the source address of the
// route to a server, or else the only address that other hosts can reach.
func (h *Host) detectAddress(ctx context.Context) (string, error) {
	if ip := h.installedAddress(); ip != "" {
		return ip, nil
	}
	var errs []error
	for _, server := range h.Servers {
		conn, err := new(net.Dialer).DialContext(ctx, "udp", server) // sends nothing
		if err != nil {
			errs = append(errs, err)
			continue
		}
		source := conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap().WithZone("")
		if err := conn.Close(); err != nil {
			return "", err
		}
		if ip, ok := lasting(source); ok && !ip.IsLoopback() {
			return ip.String(), nil
		}
	}
	if len(errs) > 0 && len(errs) == len(h.Servers) {
		return "", fmt.Errorf("-servers: %w", errors.Join(errs...))
	}
	all := externalAddresses()
	if slices.ContainsFunc(all, netip.Addr.Is4) {
		all = slices.DeleteFunc(all, netip.Addr.Is6)
	}
	if name, err := os.Hostname(); err == nil && len(all) > 1 {
		named, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", name) // the name need not resolve
		if i := slices.IndexFunc(named, func(ip netip.Addr) bool { return slices.Contains(all, ip.Unmap()) }); i >= 0 {
			return named[i].Unmap().String(), nil
		}
	}
	if len(all) != 1 {
		return "", fmt.Errorf("-address is required, because this host has %d network addresses: %v", len(all), all)
	}
	return all[0].String(), nil
}

// guestNetworks are the prefixes of the interfaces that container engines and libvirt create.
var guestNetworks = []string{"docker", "br-", "podman", "cni", "virbr", "lxcbr", "lxdbr"}

// externalAddresses returns the addresses at which other hosts may reach this one.
func externalAddresses() (all []netip.Addr) {
	links, _ := net.Interfaces() // without them, the user must give an address
	for _, link := range links {
		guests := slices.ContainsFunc(guestNetworks, func(prefix string) bool { return strings.HasPrefix(link.Name, prefix) })
		if addresses, err := link.Addrs(); err == nil && link.Flags&net.FlagUp != 0 && !guests {
			all = append(all, ips(addresses)...)
		}
	}
	temporary := temporaryAddresses()
	return slices.DeleteFunc(all, func(ip netip.Addr) bool { return !ip.IsGlobalUnicast() || slices.Contains(temporary, ip) })
}

// lasting returns ip, or in place of a temporary address, another one in its subnet.
func lasting(ip netip.Addr) (netip.Addr, bool) {
	if !slices.Contains(temporaryAddresses(), ip) {
		return ip, true
	}
	all := externalAddresses()
	if i := slices.IndexFunc(all, netip.PrefixFrom(ip, 64).Contains); i >= 0 {
		return all[i], true
	}
	return ip, false
}

// temporaryAddresses returns the IPv6 privacy addresses (RFC 8981). Linux prefers them as source addresses,
// and replaces them daily and at each boot.
func temporaryAddresses() (all []netip.Addr) {
	const temporary = 0x01                        // IFA_F_TEMPORARY
	table, _ := os.ReadFile("/proc/net/if_inet6") // absent without IPv6
	for line := range strings.Lines(string(table)) {
		var raw []byte
		var link, bits, scope, flags int
		if _, err := fmt.Sscanf(line, "%x %x %x %x %x", &raw, &link, &bits, &scope, &flags); err != nil {
			continue
		}
		if ip, ok := netip.AddrFromSlice(raw); ok && flags&temporary != 0 {
			all = append(all, ip)
		}
	}
	return all
}

// IsLocal reports whether ip belongs to this host.
func IsLocal(ip netip.Addr) bool {
	addresses, _ := net.InterfaceAddrs() // without them, only loopback addresses count
	return ip.IsLoopback() || slices.Contains(ips(addresses), ip.Unmap())
}

func ips(addresses []net.Addr) (all []netip.Addr) {
	for _, a := range addresses {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			all = append(all, p.Addr())
		}
	}
	return all
}

// Bind returns the address to listen on: Address if it is a local IP address, and
// otherwise all interfaces, which suits host names and NAT.
func (h *Host) Bind(port int) string {
	ip, _ := netip.ParseAddr(h.Address) // the zero value is not local
	if h.Address == "localhost" || IsLocal(ip) {
		return HostPort(h.Address, port)
	}
	return HostPort("0.0.0.0", port)
}

// Gossip returns the gossip address. A server and an agent on one host get different ports.
func (h *Host) Gossip() string {
	if h.gossipPort != 0 {
		return h.Bind(h.gossipPort)
	}
	for _, name := range []string{"server.yaml", "agent.yaml"} {
		if other, err := os.ReadFile(filepath.Join(filepath.Dir(h.Config), name)); err == nil && strings.Contains(string(other), HostPort("", GossipPort)) {
			return h.Bind(GossipPort + 1)
		}
	}
	return h.Bind(GossipPort)
}

// GossipAdvertise returns the gossip address to advertise, or "" if the default is right.
func (h *Host) GossipAdvertise() string {
	if h.gossipIP == "" {
		return ""
	}
	_, port, _ := net.SplitHostPort(h.Gossip())
	return net.JoinHostPort(h.gossipIP, port)
}

func available(address string) error {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	return l.Close()
}
