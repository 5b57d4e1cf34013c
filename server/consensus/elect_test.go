package consensus

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"
)

// TestLostLeaderIsReplacedQuickly isolates leaders at random times. The library alone takes up
// to 3 s, and more than 2 s in half of the cases.
func TestLostLeaderIsReplacedQuickly(t *testing.T) {
	silent := func(c *cluster, s *server) func() {
		c.net.Isolate(string(s.id))
		return func() { c.net.Rejoin(string(s.id)) }
	}
	// A candidate may have a stale pooled connection to a restarted server.
	after := func(c *cluster, s *server) func() {
		first := c.servers["s1"]
		if first != s {
			if err := first.stop(); err != nil {
				c.t.Error(err)
			}
			c.start(first)
			c.converge()
		}
		return silent(c, s)
	}
	for _, x := range []struct {
		name string
		size int
		lose func(*cluster, *server) func()
	}{{"silent, of 3", 3, silent}, {"silent, of 5", 5, silent}, {"silent after another was restarted", 3, after}} {
		t.Run(x.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCluster(t, x.size, nil)
				for _, s := range c.servers {
					s.disk.mu.Lock()
					s.disk.slow = 5 * time.Millisecond
					s.disk.mu.Unlock()
				}
				rng := rand.New(rand.NewPCG(1, 1))
				var longest time.Duration
				for i := range 50 {
					old := c.commit(put(fmt.Sprintf("before%d", i)))
					time.Sleep(time.Duration(rng.Int64N(int64(3 * time.Second))))
					back := x.lose(c, old)
					since := time.Now()
					c.commit(put(fmt.Sprintf("after%d", i)), old)
					longest = max(longest, time.Since(since))
					back()
					c.converge()
				}
				if longest > 1800*time.Millisecond {
					t.Errorf("a leader was replaced after %s", longest)
				}
			})
		})
	}
}
