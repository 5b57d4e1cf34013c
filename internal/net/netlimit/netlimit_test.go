package netlimit

import (
	"fmt"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestRateLimitIsPerClientAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := NewRate(5)
		allowed := func(host string) (n int) {
			for r.Allow(fmt.Sprintf("%s:%d", host, n)) {
				n++
			}
			return n
		}
		first, other := allowed("192.0.2.1"), allowed("[2001:db8::1]")
		time.Sleep(time.Second)
		if later := allowed("192.0.2.1"); first != 50 || other != 50 || later != 5 {
			t.Errorf("bursts of %d and %d, then %d per second", first, other, later)
		}
		for i := range 2 * maxClients {
			if !r.Allow(fmt.Sprintf("[2001:db8:1::%x]:1", i)) || len(r.clients) > maxClients {
				t.Fatalf("client %d was refused, or too many are remembered: %d", i, len(r.clients))
			}
		}
	})
}

// backlog is a listener with a number of waiting connections.
type backlog struct {
	net.Listener
	waiting int
}

func (b *backlog) Accept() (net.Conn, error) {
	if b.waiting--; b.waiting < 0 {
		return nil, net.ErrClosed
	}
	c, _ := net.Pipe()
	return c, nil
}

func TestListenerRefusesConnectionsOverLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for reason, waiting := range map[string]int{"full": 3, "rate": burstSeconds*PerSecond + 1} {
			var refused []string
			l := Listener(&backlog{waiting: waiting}, 2, func(reason string) { refused = append(refused, reason) })
			for c, err := l.Accept(); err == nil; c, err = l.Accept() {
				if reason == "rate" {
					_ = c.Close()
				}
			}
			if !slices.Equal(refused, []string{reason}) {
				t.Errorf("refused %v, want %s once", refused, reason)
			}
		}
	})
}
