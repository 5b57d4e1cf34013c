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

var poolSize = flag.Int("members", 12, "number of members in TestLargePool")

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
	const quiet = 2000 // bytes per member and second; a backlog of broadcasts sends ten times that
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

		runtime.GC()
		var memory runtime.MemStats
		runtime.ReadMemStats(&memory)
		before := cpuTime(t)
		idle := traffic(presence.Max)
		t.Logf("idle, per member: %s of CPU time and %d bytes of UDP a second, %.2f MB of heap",
			(cpuTime(t)-before)/time.Duration(n*int(presence.Max.Seconds())), idle, float64(memory.HeapAlloc)/1e6/float64(n))
		if idle >= quiet {
			t.Errorf("an idle member sends %d bytes a second, want less than %d", idle, quiet)
		}

		p.net.Isolate("n2")
		delete(p.member, "n2")
		waitForAll("all members detect a crash", func(g *Gossip) bool { return g.serf.Memberlist().NumMembers() == n-1 && !g.Alive("n2") })
	})
}
