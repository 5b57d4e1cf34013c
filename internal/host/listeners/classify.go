package listeners

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/forestall/forestall/internal/host/procset"
	"github.com/forestall/forestall/internal/lazyregexp"
	"github.com/forestall/forestall/internal/spec/discovered"
)

var (
	// plumbing matches the units that belong to the host instead of serving an application.
	plumbing = lazyregexp.New(`^(forestall.*|systemd-.*|sshd?|dropbear|user|(serial-)?getty|crond?|dbus|rpcbind|rpc-.*|nfs-.*|cups.*|avahi-daemon|NetworkManager|tailscaled|` +
		`docker|containerd|crio|podman|kubelet|libvirtd|virt[a-z]+d|cockpit|(prometheus-)?node[-_]exporter|zabbix-agent2?|nagios-nrpe-server|nrpe|snmpd)(@.*)?\.service$`)
	// localPlumbing matches the units that belong to the host if they listen only on loopback.
	localPlumbing = lazyregexp.New(`^(exim4?|postfix|sendmail|dnsmasq|unbound)(@.*)?\.service$`)
)

const (
	sentinelPort     = 26379
	clusterBusOffset = 10000 // of a Redis Cluster node's second port

	galeraPort           = 4567
	mysqlXPort           = 33060
	groupReplicationPort = 33061
	mysqlAdminPort       = 33062
)

// BelongsToHost reports whether a unit is part of the host's infrastructure, such as SSH.
func BelongsToHost(unit string) bool { return plumbing.MatchString(unit) }

// Find returns the host's databases and listening units. self holds the IPs of the node's address.
func Find(self []netip.Addr) (r discovered.Report, err error) {
	all, hidden, err := scan()
	if err != nil {
		return r, err
	}
	if len(hidden) > 0 && os.Geteuid() != 0 {
		r.Warnings = append(r.Warnings, fmt.Sprintf("the agent cannot see the processes that listen on ports %v; run it as root", hidden))
	}
	units := map[string][]netip.AddrPort{}
	excluded := map[string]bool{"": true, unitOf(readProc(os.Getpid(), "cgroup")): true}
	for _, p := range all {
		switch kind := p.database(); {
		case kind != "":
			f := finding(kind, cmp.Or(p.unit, p.program), p.clientAddresses(), self)
			if plumbing.MatchString(f.Name) {
				f.Name = p.program
			}
			server := procset.Proc{PID: p.pid}
			f.Program, f.DataDir = server.Program(), server.Directory()
			if f.Replica, err = p.replica(f); err != nil {
				return r, err
			}
			r.Findings, excluded[p.unit] = append(r.Findings, f), true
		case !strings.HasPrefix(p.program, "forestall"):
			units[p.unit] = append(units[p.unit], p.addresses...)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(units)) {
		f := finding(discovered.Unit, name, units[name], self)
		if !excluded[name] && !plumbing.MatchString(name) && (!f.IP.IsLoopback() || !localPlumbing.MatchString(name)) {
			r.Findings = append(r.Findings, f)
		}
	}
	return r, nil
}

// database returns the type of a database server, or "".
func (p process) database() string {
	switch p.program {
	case "postgres", "postmaster":
		return discovered.Postgres
	case "mysqld", "mariadbd":
		return discovered.MySQL
	case "redis-server", "valkey-server":
		if !slices.Contains(portsOf(p.addresses), sentinelPort) {
			return discovered.Redis
		}
	}
	return ""
}

// clientAddresses leaves out a MySQL server's other ports. They can be more reachable than the
// one for clients, because bind_address does not apply to them.
func (p process) clientAddresses() []netip.AddrPort {
	if p.database() != discovered.MySQL {
		return p.addresses
	}
	ports, port := portsOf(p.addresses), discovered.DefaultPort(discovered.MySQL)
	if !slices.Contains(ports, port) {
		others := []int{galeraPort, mysqlXPort, groupReplicationPort, mysqlAdminPort}
		port = ports[max(0, slices.IndexFunc(ports, func(n int) bool { return !slices.Contains(others, n) }))]
	}
	return slices.DeleteFunc(slices.Clone(p.addresses), func(a netip.AddrPort) bool { return int(a.Port()) != port })
}

// replica reports whether a database is evidently a replica. PostgreSQL has a signal file in its
// working directory. The others have an outgoing connection, which outside a cluster leads to the primary.
func (p process) replica(f discovered.Finding) (bool, error) {
	if f.Type == discovered.Postgres {
		return slices.ContainsFunc([]string{"standby.signal", "recovery.conf"}, func(name string) bool {
			_, err := os.Lstat(fmt.Sprintf("/proc/%d/cwd/%s", p.pid, name))
			return err == nil
		}), nil
	}
	ports, clusterPorts := portsOf(p.addresses), []int{f.Port + clusterBusOffset}
	if f.Type == discovered.MySQL {
		clusterPorts = []int{galeraPort, groupReplicationPort}
	}
	if slices.ContainsFunc(ports, func(port int) bool { return slices.Contains(clusterPorts, port) }) {
		return false, nil
	}
	open := procset.Sockets{}
	for _, socket := range p.sockets {
		open[socket] = true
	}
	outgoing := false
	err := procset.EachTCP(func(s procset.TCPSocket) bool {
		outgoing = outgoing || open[s.Name] && !slices.Contains(ports, int(s.Local.Port()))
		return !outgoing
	})
	return outgoing, err
}

// finding selects the address to probe. It prefers the node's address, then one that other nodes
// can reach, then the lowest port.
func finding(kind, name string, bound []netip.AddrPort, self []netip.Addr) discovered.Finding {
	target := func(a netip.AddrPort) (ip netip.Addr, rank int) {
		switch ip = a.Addr(); {
		case slices.Contains(self, ip), ip.IsUnspecified() && (ip.Is6() || len(self) == 0 || slices.ContainsFunc(self, netip.Addr.Is4)):
			return netip.Addr{}, 0
		case ip.IsUnspecified(): // IPv4 only, on a node with an IPv6 address
			return netip.AddrFrom4([4]byte{127, 0, 0, 1}), 2
		case ip.IsLoopback():
			return ip, 2
		case ip.IsLinkLocalUnicast():
			return ip, 3
		}
		return ip, 1
	}
	best := slices.MinFunc(bound, func(a, b netip.AddrPort) int {
		_, rankA := target(a)
		_, rankB := target(b)
		return cmp.Or(rankA-rankB, cmp.Compare(a.Port(), b.Port()), a.Compare(b))
	})
	ip, _ := target(best)
	f := discovered.Finding{Type: kind, Name: name, IP: ip, Port: int(best.Port()), Ports: portsOf(bound)}
	if ip.IsLinkLocalUnicast() {
		f.Skipped = "it listens only on a link-local address; make it listen on the node's address"
	}
	return f
}
