// Package memnet simulates a network for tests. Hosts have stream and packet sockets,
// and each direction of a link has its own delay, jitter, loss and partition state. It
// opens no real sockets and works inside a testing/synctest bubble.
//
// Streams behave like TCP: data is never lost or reordered, loss causes a
// retransmission delay, and a partition holds data until it is healed. Packets behave
// like UDP: they can be lost or reordered, and are dropped when the receiver's queue
// is full.
package memnet

import (
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"sync"
	"time"
)

// Link describes one direction between two hosts. The zero value has no delay or loss.
type Link struct {
	Delay  time.Duration // one way, >= 0
	Jitter time.Duration // added, uniform in [0, Jitter)
	Loss   float64       // probability that a packet is lost, or that a stream write is delayed
	Twice  float64       // probability that a packet is duplicated; streams are unaffected
	Cut    bool          // nothing arrives
}

// retransmit is the delay of a lost stream segment: the minimum TCP retransmission timeout of
// Linux (RFC 6298 allows 1 s).
const retransmit = 200 * time.Millisecond

// Network joins hosts. All methods may be called concurrently.
type Network struct {
	mu      sync.Mutex // guards all below
	rng     *rand.Rand
	hosts   map[string]*Host // by name and by address
	count   int
	base    Link
	links   map[[2]string]Link
	streams map[*half]struct{}
}

// New returns a network whose loss and jitter are drawn from seed.
func New(seed uint64) *Network {
	return &Network{
		rng:     rand.New(rand.NewPCG(seed, 0x6d656d6e6574)),
		hosts:   map[string]*Host{},
		links:   map[[2]string]Link{},
		streams: map[*half]struct{}{},
	}
}

// Host returns the named host, creating it if needed. Each host also has an address of
// the form 10.0.x.y.
func (n *Network) Host(name string) *Host {
	n.mu.Lock()
	defer n.mu.Unlock()
	if h, ok := n.hosts[name]; ok {
		return h
	}
	n.count++
	h := n.host(name, net.IPv4(10, 0, byte(n.count>>8), byte(n.count)))
	n.hosts[name], n.hosts[h.ip.String()] = h, h
	return h
}

func (n *Network) host(name string, ip net.IP) *Host {
	return &Host{
		net: n, name: name, ip: ip, nextPort: 32768,
		listeners: map[int]*listener{}, packets: map[int]*PacketConn{}, conns: map[*conn]struct{}{},
	}
}

// Set sets the link from one host to another, in that direction only.
func (n *Network) Set(from, to string, l Link) {
	n.change(func() { n.links[[2]string{n.key(from), n.key(to)}] = l })
}

// SetAll sets the default for links that were not set individually.
func (n *Network) SetAll(l Link) { n.change(func() { n.base = l }) }

// Shape atomically sets every link to the value returned by f.
func (n *Network) Shape(f func(from, to string) Link) {
	names := n.names()
	n.change(func() {
		for _, from := range names {
			for _, to := range names {
				if from != to {
					n.links[[2]string{from, to}] = f(from, to)
				}
			}
		}
	})
}

// Cut stops traffic from one host to another, in that direction only.
func (n *Network) Cut(from, to string) { n.cut(from, to, true) }

// Heal reverses Cut and delivers the held data.
func (n *Network) Heal(from, to string) { n.cut(from, to, false) }

// Isolate cuts every link of a host both ways.
func (n *Network) Isolate(host string) { n.around(host, true) }

// Rejoin undoes Isolate.
func (n *Network) Rejoin(host string) { n.around(host, false) }

func (n *Network) around(host string, cut bool) {
	for _, other := range n.names() {
		if other != host {
			n.cut(host, other, cut)
			n.cut(other, host, cut)
		}
	}
}

func (n *Network) cut(from, to string, cut bool) {
	n.change(func() {
		from, to = n.key(from), n.key(to)
		l := n.link(from, to)
		l.Cut = cut
		n.links[[2]string{from, to}] = l
	})
}

// change applies f, and then updates all streams, which may resume or stall.
func (n *Network) change(f func()) {
	n.mu.Lock()
	f()
	streams := make([]*half, 0, len(n.streams))
	for s := range n.streams {
		streams = append(streams, s)
	}
	n.mu.Unlock()
	for _, s := range streams {
		s.relink()
	}
}

func (n *Network) names() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	var out []string
	for k, h := range n.hosts {
		if k == h.name {
			out = append(out, k)
		}
	}
	return out
}

// key returns the name of a host, given its name or address. Callers hold mu.
func (n *Network) key(host string) string {
	if h, ok := n.hosts[host]; ok {
		return h.name
	}
	return host
}

// duplicates randomly decides whether a packet is delivered twice.
func (n *Network) duplicates(from, to string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	twice := n.link(from, to).Twice
	return twice > 0 && n.rng.Float64() < twice
}

// link returns the settings of one direction between two hosts. Callers hold mu.
func (n *Network) link(from, to string) Link {
	if l, ok := n.links[[2]string{from, to}]; ok {
		return l
	}
	return n.base
}

// sampleLink draws the delay and loss of one segment or packet, and reports whether the link
// is cut.
func (n *Network) sampleLink(from, to string) (delay time.Duration, lost, cut bool) {
	if from == to {
		return 0, false, false // loopback
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	l := n.link(from, to)
	delay = l.Delay
	if l.Jitter > 0 {
		delay += time.Duration(n.rng.Int64N(int64(l.Jitter)))
	}
	return delay, l.Loss > 0 && n.rng.Float64() < l.Loss, l.Cut
}

func (n *Network) find(addr string) (*Host, int, error) {
	host, p, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, 0, fmt.Errorf("memnet: %w", err)
	}
	port, err := strconv.Atoi(p)
	if err != nil {
		return nil, 0, fmt.Errorf("memnet: port of %s: %w", addr, err)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	h, ok := n.hosts[host]
	if !ok {
		return nil, 0, fmt.Errorf("memnet: no host %q", host)
	}
	return h, port, nil
}

// Addr is the address of a socket: a host's name and a port.
type Addr struct {
	Host string
	Port int
}

// Network returns "mem".
func (Addr) Network() string { return "mem" }

func (a Addr) String() string { return net.JoinHostPort(a.Host, strconv.Itoa(a.Port)) }
