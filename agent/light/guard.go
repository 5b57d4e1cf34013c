package light

import (
	"context"
	"sync"
	"time"

	"github.com/forestall/forestall/agent/guardian"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/forestall"
)

// guard is a guardian with one timer per lease, instead of ten checks per second.
type guard struct {
	stop func(context.Context, forestall.ResourceID) error

	mu     sync.Mutex // guards groups and its values
	groups map[forestall.GroupID]*guarded
}

type guarded struct {
	epoch, revoked uint64
	held           guardian.Held
	expiry         *time.Timer
}

func newGuard(stop func(context.Context, forestall.ResourceID) error) *guard {
	return &guard{stop: stop, groups: map[forestall.GroupID]*guarded{}}
}

func (g *guard) update(id forestall.GroupID, change func(*guarded)) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.groups[id] == nil {
		g.groups[id] = new(guarded)
	}
	change(g.groups[id])
}

func (s *guarded) release() {
	if s.held = (guardian.Held{}); s.expiry != nil {
		s.expiry.Stop()
	}
}

func (g *guard) close() {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, s := range g.groups {
		s.release()
	}
}

func (g *guard) state(id forestall.GroupID) (epoch uint64, held guardian.Held) {
	g.update(id, func(s *guarded) { epoch, held = s.epoch, s.held })
	return epoch, held
}

func (g *guard) Admit(_ context.Context, id forestall.GroupID, epoch uint64, _ string) (err error) {
	g.update(id, func(s *guarded) {
		if s.epoch = max(s.epoch, epoch); epoch < s.epoch {
			err = forestall.ErrStaleEpoch
		}
	})
	return err
}

// timed starts the timer of each lease that the servers grant through renew.
func (g *guard) timed(renew lease.Renew) lease.Renew {
	return func(ctx context.Context, id forestall.GroupID, holder forestall.ResourceID, epoch, revision uint64, holds bool) (lease.Answer, error) {
		sent := time.Now()
		a, err := renew(ctx, id, holder, epoch, revision, holds)
		g.update(id, func(s *guarded) {
			if err != nil || !a.Granted || epoch <= s.revoked {
				return
			}
			s.release()
			s.epoch, s.held = max(s.epoch, epoch), guardian.Held{Resource: holder, Epoch: epoch, TTL: a.TTL}
			s.expiry = time.AfterFunc(a.TTL-time.Since(sent), func() {
				_ = g.Revoke(context.WithoutCancel(ctx), id, epoch) // fails only when the load test ends
			})
		})
		return a, err
	}
}

func (*guard) Ticket(context.Context, forestall.GroupID) (none guardian.Ticket, _ error) {
	return none, nil
}

func (g *guard) Grant(ctx context.Context, id forestall.GroupID, _ guardian.Ticket, holder forestall.ResourceID, epoch uint64, _ time.Duration) error {
	if !g.MayWrite(ctx, id, holder, epoch) {
		return guardian.ErrRevoked
	}
	return nil
}

func (g *guard) Revoke(ctx context.Context, id forestall.GroupID, epoch uint64) error {
	var writer forestall.ResourceID
	g.update(id, func(s *guarded) {
		if s.revoked = max(s.revoked, epoch); s.held.Epoch <= epoch {
			writer = s.held.Resource
			s.release()
		}
	})
	if writer == "" {
		return nil
	}
	return g.stop(ctx, writer)
}

func (g *guard) Release(ctx context.Context, id forestall.GroupID, holder forestall.ResourceID, epoch uint64) error {
	if g.MayWrite(ctx, id, holder, epoch) {
		g.update(id, (*guarded).release)
	}
	return nil
}

func (g *guard) MayWrite(_ context.Context, id forestall.GroupID, holder forestall.ResourceID, epoch uint64) bool {
	_, held := g.state(id)
	return held.Resource == holder && held.Epoch == epoch
}

func (g *guard) Leases(context.Context) (map[forestall.GroupID]guardian.Held, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	all := map[forestall.GroupID]guardian.Held{}
	for id, s := range g.groups {
		if s.held.Resource != "" {
			all[id] = s.held
		}
	}
	return all, nil
}

// Withhold returns 0, because a light agent gives no peer grants.
func (*guard) Withhold(context.Context, forestall.GroupID, uint64) (time.Duration, error) {
	return 0, nil
}
