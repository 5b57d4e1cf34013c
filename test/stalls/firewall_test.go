//go:build smoke

package stalls

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/jepsen-style-tests/lan"
)

// restartFirewall silently drops all open connections between the hosts, and passes new ones.
func (p *pair) restartFirewall() {
	var known sync.Map
	p.hosts["s1"].LAN.Filter(func(s lan.Segment) bool {
		direction := [2]any{s.From, s.To}
		if s.SYN {
			known.Store(direction, true)
		}
		_, ok := known.Load(direction)
		return ok
	})
}

func TestConnectionsAreReplacedAfterAFirewallForgetsThem(t *testing.T) {
	p := newPair(t, *programs)
	ask := func(ctx context.Context, address string) error {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		c, err := p.Dial(address)
		if err != nil {
			return err
		}
		defer c.Close()
		_, err = c.ListGroups(ctx, &forestallpb.ListGroupsRequest{Consistency: "linearizable"})
		return err
	}
	for round := range 3 {
		for _, address := range p.Addresses { // the followers now have a connection to the leader
			check(t, ask(t.Context(), address))
		}
		primary, _ := p.awaitProtected(t)
		p.restartFirewall()
		began := time.Now()
		for _, address := range p.Addresses {
			check(t, local.Until(t.Context(), 12*time.Second-time.Since(began), "a response from "+address, func(ctx context.Context) (bool, error) {
				err := ask(ctx, address)
				return err == nil, err
			}))
		}
		served := time.Since(began)
		check(t, p.UntilConnected(t.Context(), 20*time.Second, len(p.Agents)))
		t.Logf("round %d: all servers respond after %.1f s, and all agents report after %.1f s", round, served.Seconds(), time.Since(began).Seconds())
		if now, _ := p.awaitProtected(t); now != primary {
			t.Errorf("the primary moved from %s to %s", primary, now)
		}
	}
}
