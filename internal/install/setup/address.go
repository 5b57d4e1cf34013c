package setup

import (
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

func (h *Host) chooseAddress(ctx context.Context) (err error) {
	if h.Address == "" {
		h.Address, err = h.detectAddress(ctx)
		return err
	}
	if _, _, err := net.SplitHostPort(h.Address); err == nil {
		return fmt.Errorf("-address %s: leave out the port", h.Address)
	}
	h.Address = strings.Trim(h.Address, "[]")
	// A server listens on all interfaces, but workloads listen on the agent's address.
	if err := CheckAddress(ctx, h.Address); err != nil && (h.Role == "agent" || !errors.Is(err, ErrLoopbackName)) {
		return fmt.Errorf("-address: %w", err)
	}
	return nil
}

// ErrLoopbackName is the error for a host name that resolves to a loopback address, as
// a Debian host's own name does by default.
var ErrLoopbackName = errors.New("workloads would be unreachable; map the name to this host's real address in /etc/hosts, or use the IP address")

// CheckAddress returns an error if host is unsuitable as this host's advertised address.
func CheckAddress(ctx context.Context, host string) error {
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	switch {
	case err != nil:
		return fmt.Errorf("%w; add the name to DNS or /etc/hosts, or use the IP address", err)
	case ips[0].Unmap().IsUnspecified():
		return fmt.Errorf("other hosts cannot connect to %s; use one of this host's addresses", host)
	case ips[0].IsLoopback() && host != "localhost" && net.ParseIP(host) == nil:
		return fmt.Errorf("%s resolves to %s on this host, so %w", host, ips[0].Unmap(), ErrLoopbackName)
	}
	return nil
}

// detectAddress returns the source address of the route to a server, or else the host's
// only address.
func (h *Host) detectAddress(ctx context.Context) (string, error) {
	var errs []error
	for _, server := range h.Servers {
		conn, err := new(net.Dialer).DialContext(ctx, "udp", server) // sends nothing
		if err != nil {
			errs = append(errs, err)
			continue
		}
		source := conn.LocalAddr().(*net.UDPAddr).IP
		if err := conn.Close(); err != nil || !source.IsLoopback() {
			return source.String(), err
		}
	}
	if len(errs) > 0 && len(errs) == len(h.Servers) {
		return "", fmt.Errorf("-servers: %w", errors.Join(errs...))
	}
	all := slices.DeleteFunc(localAddresses(), func(ip netip.Addr) bool { return !ip.IsGlobalUnicast() })
	if slices.ContainsFunc(all, netip.Addr.Is4) {
		all = slices.DeleteFunc(all, netip.Addr.Is6)
	}
	if len(all) != 1 {
		return "", fmt.Errorf("-address is required, because this host has %d network addresses: %v", len(all), all)
	}
	return all[0].String(), nil
}

func localAddresses() (all []netip.Addr) {
	addresses, _ := net.InterfaceAddrs() // without them, the user must give an address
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
	if h.Address == "localhost" || ip.IsLoopback() || slices.Contains(localAddresses(), ip) {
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

func available(address string) error {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	return l.Close()
}
