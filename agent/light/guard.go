package light

import (
	"context"
	"sync"
	"time"

	"github.com/forestall/forestall/agent/guardian"
	"github.com/forestall/forestall/api/forestall"
)

// guard is a guardian with one timer per lease, instead of ten checks per second.
type guard struct {
	stop    func(context.Context, forestall.ResourceID) error
	started time.Time

	mu     sync.Mutex // guards groups and its values
	groups map[forestall.GroupID]*guarded
}

type guarded struct {
	epoch, revoked uint64
	held           guardian.Held
	expiry         *time.Timer
	ends           time.Time // of the lease

	withheld, round uint64 // the epoch up to which peers get no grant, and the ID of the last grant
	peerGrantEnds   time.Time
}

func newGuard(stop func(context.Context, forestall.ResourceID) error) *guard {
	return &guard{stop: stop, started: time.Now(), groups: map[forestall.GroupID]*guarded{}}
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
	if s.held, s.ends = (guardian.Held{}), (time.Time{}); s.expiry != nil {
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

func (g *guard) Ticket(context.Context, forestall.GroupID) (guardian.Ticket, error) {
	return guardian.Ticket{Sent: time.Since(g.started)}, nil
}

func (g *guard) Grant(ctx context.Context, id forestall.GroupID, t guardian.Ticket, holder forestall.ResourceID, epoch uint64, ttl time.Duration) (err error) {
	g.update(id, func(s *guarded) {
		switch ends := g.started.Add(t.Sent + ttl); {
		case epoch <= s.revoked:
			err = guardian.ErrRevoked
		case time.Now().Before(s.peerGrantEnds):
			err = forestall.ErrUnavailable
		case ends.After(s.ends) || epoch != s.held.Epoch:
			s.release()
			s.epoch, s.held, s.ends = max(s.epoch, epoch), guardian.Held{Resource: holder, Epoch: epoch, TTL: ttl}, ends
			s.expiry = time.AfterFunc(time.Until(ends), func() {
				_ = g.Revoke(context.WithoutCancel(ctx), id, epoch) // fails only when the load test ends
			})
		}
	})
	return err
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
			s.held.Left = max(0, time.Until(s.ends))
			all[id] = s.held
		}
	}
	return all, nil
}

func (g *guard) Promise(_ context.Context, id forestall.GroupID, epoch uint64, ttl time.Duration, round uint64) (err error) {
	g.update(id, func(s *guarded) {
		if epoch < s.epoch || epoch <= s.withheld || s.held.Resource != "" {
			err = forestall.ErrRefused
			return
		}
		s.round, s.peerGrantEnds = round, time.Now().Add(forestall.LeaseExpiryWait(ttl))
	})
	return err
}

func (g *guard) Acquit(_ context.Context, id forestall.GroupID, round uint64) error {
	g.update(id, func(s *guarded) {
		if s.round == round {
			s.peerGrantEnds = time.Time{}
		}
	})
	return nil
}

func (g *guard) Withhold(_ context.Context, id forestall.GroupID, epoch uint64) (left time.Duration, _ error) {
	g.update(id, func(s *guarded) { s.withheld, left = max(s.withheld, epoch), max(0, time.Until(s.peerGrantEnds)) })
	return left, nil
}
