//go:build linux

package collect

import (
	"bytes"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

const (
	seriesPorts = "host.ports.ephemeral"
	// Sockets are listed at most once per portsEvery, and listing them may take at most
	// 1/portsPause of the elapsed time.
	portsEvery = 2 * time.Second
	portsPause = 200
	// timeWait is the fixed duration of the TCP state TIME_WAIT. Sockets that entered it within
	// recentlyClosed give the rate of connections.
	timeWait       = time.Minute
	recentlyClosed = 10 * time.Second
)

// ports samples the ephemeral TCP ports in use towards the busiest destination. A port can be
// used once for each local address, destination address and destination port. Sockets are listed
// only if the host has enough of them to matter, and in the background.
type ports struct {
	proc     string
	list     func(low, high uint16, visit func(socket)) error
	sockstat [2]*file // IPv4 and IPv6

	settings portSettings
	read     time.Time // when settings were read
	next     time.Time // of the next listing
	running  chan portListing
	last     portListing
	held     bool // last has been sampled
}

type portSettings struct {
	low, high uint16
	reserved  [][2]uint16
	size      float64 // usable ports; 0 if unknown
	reuse     uint64  // net.ipv4.tcp_tw_reuse
}

// route is a local address and a destination. Sockets with the same route compete for the same
// ephemeral ports.
type route struct {
	from netip.Addr
	to   netip.AddrPort
}

// portUse counts the open and TIME_WAIT sockets of a route. recent counts those that entered
// TIME_WAIT recently, which waiting also includes.
type portUse struct{ open, waiting, recent float64 }

type portListing struct {
	route route // the busiest
	use   portUse
	took  time.Duration
	err   error
}

func newPorts(proc string) *ports {
	p := &ports{proc: proc, list: listSockets}
	for i, name := range []string{"net/sockstat", "net/sockstat6"} {
		p.sockstat[i], _ = openFile(filepath.Join(proc, name)) // a nil file reads as empty
	}
	return p
}

func (p *ports) close() {
	if p.running != nil {
		<-p.running
		p.running = nil
	}
	for _, f := range p.sockstat {
		f.close()
	}
}

func readPortSettings(proc string) (s portSettings) {
	read := func(name string) []byte {
		b, _ := os.ReadFile(filepath.Join(proc, "sys/net/ipv4", name)) // a missing file reads as empty
		return b
	}
	var v [2]uint64
	if numbers(read("ip_local_port_range"), v[:]) != 2 || v[0] > v[1] || v[1] > 65535 {
		return s
	}
	s = portSettings{low: uint16(v[0]), high: uint16(v[1]), size: float64(v[1] - v[0] + 1)}
	for item := range bytes.SplitSeq(read("ip_local_reserved_ports"), []byte(",")) {
		if n := numbers(item, v[:]); n > 0 {
			if from, to := max(v[0], uint64(s.low)), min(v[n-1], uint64(s.high)); from <= to {
				s.reserved, s.size = append(s.reserved, [2]uint16{uint16(from), uint16(to)}), s.size-float64(to-from+1)
			}
		}
	}
	if !bytes.HasPrefix(read("tcp_timestamps"), []byte("0")) && numbers(read("tcp_tw_reuse"), v[:1]) == 1 {
		s.reuse = v[0]
	}
	return s
}

// sockets returns the number of TCP sockets, including those in TIME_WAIT.
func (p *ports) sockets(buf []byte) float64 {
	b := p.sockstat[0].read(buf)
	v4, _ := number(b, "TCP: inuse ")
	waiting, _ := number(b, " tw ")
	v6, _ := number(p.sockstat[1].read(buf), "TCP6: inuse ")
	return float64(v4 + waiting + v6)
}

func (p *ports) sample(now time.Time, buf []byte, s *sink) {
	if p.sockstat[0] == nil {
		return
	}
	if now.Sub(p.read).Abs() >= 30*time.Second {
		if p.settings, p.read = readPortSettings(p.proc), now; p.next.IsZero() {
			p.start(now) // finds out whether sockets can be listed
		}
	}
	select {
	case p.last = <-p.running:
		p.running, p.held = nil, false
		p.next = now.Add(max(portsEvery-time.Second, portsPause*p.last.took)) // the result waited for this sample
	default:
	}
	floor := tableFloor * p.settings.size
	if floor <= 0 || p.sockets(buf) < floor {
		p.last.use = portUse{}
		return
	}
	if p.running == nil && !now.Before(p.next) {
		p.start(now)
	}
	if use := p.last.use; use.open+use.waiting >= floor {
		v := Sample{Series: seriesPorts, Subject: "ephemeral ports to " + p.last.route.to.String(), Value: use.open + use.waiting, Limit: p.settings.size, Unit: "count", Role: RoleUsage, Held: p.held}
		if use.waiting > use.open { // many short connections, which would follow their client to another host
			v.Cause = forestall.CauseWorkload
			if use.open+use.recent*float64(timeWait/recentlyClosed) < v.Limit { // the count levels off below the limit
				v.Doubt = expected
			}
		}
		s.put(v)
		p.held = true
	}
}

func (p *ports) start(now time.Time) {
	result, settings := make(chan portListing, 1), p.settings
	p.running, p.next = result, now
	go func() { result <- settings.busiest(p.list) }()
}

// busiest lists the sockets and returns the route that uses the most ports.
func (s portSettings) busiest(list func(low, high uint16, visit func(socket)) error) (l portListing) {
	began := time.Now()
	var excluded [1 << 16]bool
	for _, r := range s.reserved {
		for port := int(r[0]); port <= int(r[1]); port++ {
			excluded[port] = true
		}
	}
	routes := map[route]portUse{}
	err := list(s.low, s.high, func(k socket) {
		if k.state == tcpListen { // listed first; its connections are incoming
			excluded[k.local.Port()] = true
		}
		reusable := k.state == tcpTimeWait && (s.reuse == 1 || s.reuse == 2 && k.remote.Addr().IsLoopback())
		if excluded[k.local.Port()] || reusable {
			return
		}
		r := route{k.local.Addr(), k.remote}
		use := routes[r]
		if k.state != tcpTimeWait {
			use.open++
		} else if use.waiting++; k.expires > timeWait-recentlyClosed {
			use.recent++
		}
		if routes[r] = use; use.open+use.waiting > l.use.open+l.use.waiting {
			l.route, l.use = r, use
		}
	})
	if err != nil {
		l = portListing{err: err}
	}
	l.took = time.Since(began)
	return l
}

func (p *ports) describe(list *coverage) {
	switch s := p.settings; {
	case p.sockstat[0] == nil || s.size <= 0:
		list.note(seriesPorts, forestall.NotWatched, "cannot read the socket counts or net.ipv4.ip_local_port_range")
	case p.last.err != nil:
		list.note(seriesPorts, forestall.NotWatched, fmt.Sprintf("cannot list TCP sockets: %v; the kernel needs the module tcp_diag", p.last.err))
	default:
		list.note(seriesPorts, forestall.Watched, fmt.Sprintf("limit %.0f for each destination (net.ipv4.ip_local_port_range)", s.size))
	}
}
