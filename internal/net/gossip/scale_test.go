package gossip

import (
	"flag"
	"fmt"
	"runtime"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
)

var poolSize = flag.Int("members", 12, "number of members in TestLargePool and TestMemberOfSimulatedPool")

const quiet = 2000 // bytes per member and second; a backlog of broadcasts sends ten times that

func cpuTime(t *testing.T) time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		t.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// metered counts the bytes of the UDP packets that a member sends.
type metered struct {
	memberlist.NodeAwareTransport
	sent *atomic.Int64
}

func (m metered) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	m.sent.Add(int64(len(b)))
	return m.NodeAwareTransport.WriteToAddress(b, a)
}

// TestLargePool checks that a pool converges, becomes quiet and detects a crash. It logs the
// virtual time of each, and the real cost per member.
func TestLargePool(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, n := newPool(t), *poolSize
		var sent atomic.Int64
		traffic := func(d time.Duration) int {
			before := sent.Load()
			time.Sleep(d)
			return int(sent.Load()-before) / n / int(d.Seconds())
		}
		var began time.Time
		wait := func(what string, ok func() bool) {
			for logged := time.Now(); !ok(); time.Sleep(500 * time.Millisecond) {
				if time.Since(began) > 15*time.Minute {
					t.Fatalf("timed out waiting until %s", what)
				}
				if time.Since(logged) >= 20*time.Second {
					logged = time.Now()
					t.Logf("waiting until %s: %s so far, %.0f s of CPU time", what, time.Since(began), cpuTime(t).Seconds())
				}
			}
		}
		waitForAll := func(what string, ok func(*Gossip) bool) {
			began = time.Now()
			for name, g := range p.member {
				wait(what+" (checking "+name+")", func() bool { return ok(g) })
			}
			t.Logf("%s after %s", what, time.Since(began))
		}
		for i := range n {
			p.add(fmt.Sprint("n", i+1), func(c *Config) { c.Transport = metered{c.Transport, &sent} })
			time.Sleep(20 * time.Millisecond)
		}
		waitForAll("all members know each other", func(g *Gossip) bool { return g.serf.Memberlist().NumMembers() == n })
		wait("the join broadcasts end", func() bool { return traffic(5*time.Second) < quiet })
		t.Logf("the join broadcasts end after %s", time.Since(began))

		heap := liveHeap()
		before := cpuTime(t)
		idle := traffic(presence.Max)
		t.Logf("idle, per member: %s of CPU time and %d bytes of UDP a second, %.2f MB of heap",
			(cpuTime(t)-before)/time.Duration(n*int(presence.Max.Seconds())), idle, heap/1e6/float64(n))
		if idle >= quiet {
			t.Errorf("an idle member sends %d bytes a second, want less than %d", idle, quiet)
		}

		p.net.Isolate("n2")
		delete(p.member, "n2")
		waitForAll("all members detect a crash", func(g *Gossip) bool { return g.serf.Memberlist().NumMembers() == n-1 && !g.Alive("n2") })
	})
}

func liveHeap() float64 {
	runtime.GC()
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	return float64(memory.HeapAlloc)
}

// TestMemberOfSimulatedPool logs what it costs to join a pool and to stay in it. Only two members
// are real; see crowd.
func TestMemberOfSimulatedPool(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, n, empty := newPool(t), *poolSize, liveHeap()
		add := func(name, partner string) (c *crowd) {
			p.add(name, func(cfg *Config) {
				c = newCrowd(cfg.Transport, p.net.Host(partner).IP().String()+":7946")
				cfg.Transport, cfg.Join, cfg.OnEvent = c, nil, nil
			})
			return c
		}
		awaitQuiet := func(c *crowd) {
			for before := int64(-5 * quiet); c.udp.Load()-before >= 5*quiet; time.Sleep(5 * time.Second) {
				before = c.udp.Load()
			}
		}
		first := add("n1", "n2")
		for i := range n - 2 {
			first.announce(i, 1)
			time.Sleep(time.Millisecond)
		}
		awaitQuiet(first)

		began, cpu := time.Now(), cpuTime(t)
		second := add("n2", "n1")
		g := p.member["n2"]
		if _, err := g.Join([]string{second.partner}); err != nil || g.serf.NumNodes() != n {
			t.Fatalf("%d of %d members are known after the join: %v", g.serf.NumNodes(), n, err)
		}
		t.Logf("join: %s on the network, %s of CPU time on both sides, %d bytes of TCP", time.Since(began), cpuTime(t)-cpu, second.tcp.Load())
		awaitQuiet(second)
		t.Logf("its broadcasts end after %s, %s of CPU time and %d bytes of UDP", time.Since(began), cpuTime(t)-cpu, second.udp.Load())

		// A member caches the coordinates of those that it has probed, one per second.
		idle := max(time.Duration(n)*time.Second, 6*presence.Max)
		second.udp.Store(0)
		second.tcp.Store(0)
		began, cpu = time.Now(), cpuTime(t)
		for i := 2; time.Since(began) < idle; i++ {
			first.announce(i%(n-2), i)
			second.announce(i%(n-2), i)
			time.Sleep(presence.Delay(0) / announcers)
		}
		seconds := int64(idle.Seconds())
		t.Logf("idle, per member and second: %s of CPU time, %d bytes of UDP and %d of TCP; %.1f MB of heap",
			(cpuTime(t)-cpu)/time.Duration(2*seconds), second.udp.Load()/seconds, second.tcp.Load()/seconds, (liveHeap()-empty)/2e6)
		if alive, sent := g.serf.Memberlist().NumMembers(), second.udp.Load()/seconds; alive != n || sent >= quiet {
			t.Errorf("%d of %d members are alive, and an idle one sends %d bytes a second", alive, n, sent)
		}
		if allocs := testing.AllocsPerRun(100, func() { g.Alive("n1") }); allocs > 0 {
			t.Errorf("looking up one member makes %.0f allocations; it must not copy the list", allocs)
		}
	})
}
