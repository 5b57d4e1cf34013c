package gossip

import (
	"flag"
	"fmt"
	"runtime"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

var poolSize = flag.Int("members", 12, "number of members in TestLargePool")

func cpuTime(t *testing.T) time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		t.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// TestLargePool checks that a pool converges and detects a crash. It logs the virtual time
// of both, and the real cost per member.
func TestLargePool(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, n := newPool(t), *poolSize
		until := func(what string, ok func(*Gossip) bool) {
			began := time.Now()
			for name, g := range p.member {
				for !ok(g) {
					if time.Sleep(500 * time.Millisecond); time.Since(began) > 15*time.Minute {
						t.Fatalf("%s: not on %s", what, name)
					}
				}
			}
			t.Logf("%s after %s", what, time.Since(began))
		}
		for i := range n {
			p.add(fmt.Sprint("n", i+1), nil)
			time.Sleep(20 * time.Millisecond)
		}
		until("all members know each other", func(g *Gossip) bool { return g.serf.Memberlist().NumMembers() == n })
		time.Sleep(time.Minute)
		runtime.GC()
		var memory runtime.MemStats
		runtime.ReadMemStats(&memory)
		before := cpuTime(t)
		time.Sleep(time.Minute)
		t.Logf("idle, per member: %s of CPU time a second, %.2f MB of heap", (cpuTime(t)-before)/time.Duration(60*n), float64(memory.HeapAlloc)/1e6/float64(n))
		p.net.Isolate("n2")
		delete(p.member, "n2")
		until("all members detected a crash", func(g *Gossip) bool { return !g.Alive("n2") && g.serf.Memberlist().NumMembers() == n-1 })
	})
}
