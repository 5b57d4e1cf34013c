package membership

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
)

// The leader asks each server for the time this often, and waits so long.
const (
	skewEvery  = 10 * time.Second
	skewWithin = 2 * time.Second
)

// skews is how far the clocks of the other servers are ahead of the leader's, as
// measured last; those that did not answer are not in it.
type skews struct {
	mu    sync.Mutex // guards found
	found map[forestall.ServerID]skew
}

// skew is a clock minus ours, give or take within.
type skew struct{ by, within time.Duration }

// estimate is Cristian's (1989): the answer was made half way between asking and
// hearing it, give or take that half.
func estimate(asked, theirs, heard time.Time) skew {
	half := heard.Sub(asked) / 2
	return skew{theirs.Sub(asked.Add(half)), half}
}

// sure is the skew less all that the journey may have made of it.
func (o skew) sure() time.Duration {
	switch {
	case o.by > o.within:
		return o.by - o.within
	case o.by < -o.within:
		return o.by + o.within
	}
	return 0
}

func (c *skews) set(found map[forestall.ServerID]skew) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.found = found
}

// of is the skew of a server; 0 when it was not measured.
func (c *skews) of(id forestall.ServerID) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.found[id].by
}

// sure is what every clock is off, at least.
func (c *skews) sure() map[forestall.ServerID]time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	out := map[forestall.ServerID]time.Duration{}
	for id, o := range c.found {
		out[id] = o.sure()
	}
	return out
}

// WatchServers asks the other servers while we lead. Cool-downs, tokens and the age
// of evidence go by the leader's clock, so that of the next leader must not differ;
// and the rules of the cluster rise when all know newer ones.
func (s *Members) WatchServers(ctx context.Context) error {
	defer s.skews.set(nil)
	rules := upgrade{known: map[forestall.ServerID]fsm.FeatureVersion{s.ID: fsm.Newest}}
	tick := time.NewTicker(skewEvery)
	defer tick.Stop()
	for {
		found := map[forestall.ServerID]skew{}
		var mu sync.Mutex // guards found and rules
		var wg sync.WaitGroup
		for _, m := range s.Raft.Servers() {
			if m.ID == s.ID {
				continue
			}
			wg.Go(func() {
				r, o, err := s.ask(ctx, m)
				mu.Lock()
				defer mu.Unlock()
				if err == nil {
					rules.known[m.ID] = max(fsm.FeatureVersion(r.GetRulesKnown()), 1)
				}
				if err == nil && r.GetAt() != nil { // an older release does not tell its time
					found[m.ID] = o
				}
			})
		}
		wg.Wait()
		s.skews.set(found)
		if next := rules.due(s.Raft.Servers(), s.Raft.State().Cluster().Rules, time.Now(), s.Log); next > 0 {
			s.raise(ctx, next)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// ask has one server tell its status, and by that its clock.
func (s *Members) ask(ctx context.Context, m consensus.Server) (*forestallpb.GetStatusResponse, skew, error) {
	conn, err := s.Peers.Conn(m.Address)
	if err != nil {
		return nil, skew{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, skewWithin)
	defer cancel()
	asked := time.Now()
	r, err := forestallpb.NewControlPlaneClient(conn).GetStatus(ctx, &forestallpb.GetStatusRequest{Consistency: consensus.Stale})
	if err != nil {
		return nil, skew{}, err
	}
	if r.GetServer() != string(m.ID) {
		return nil, skew{}, fmt.Errorf("server %s has the address of %s", r.GetServer(), m.ID)
	}
	return r, estimate(asked, r.GetAt().AsTime(), time.Now()), nil
}

// CertainOffset returns how far a clock that read theirs during a call is at least ahead of ours.
func CertainOffset(sent, theirs, received time.Time) time.Duration {
	return estimate(sent, theirs, received).sure()
}
