package agent

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/internal/conns"
)

// epochs remembers what the guardian stored last, so that it need not be asked
// each second. It only ever says less than the guardian knows.
type epochs struct {
	guardian Guardian

	mu     sync.Mutex // guards what follows
	known  map[forestall.GroupID]uint64
	broken map[forestall.GroupID]forestall.BreakGlassPromotion
}

// admitFor is how long an order waits for a guardian that is being started.
const admitFor = 5 * time.Second

// Admit implements act.Admitter. It retries for up to admitFor while the guardian is
// starting.
func (e *epochs) Admit(ctx context.Context, group forestall.GroupID, epoch uint64, glass string) error {
	began := time.Now()
	for try := 0; ; try++ {
		err := e.guardian.Admit(ctx, group, epoch, glass)
		switch {
		case err == nil:
			e.note(map[forestall.GroupID]uint64{group: epoch})
			return nil
		case !errors.Is(err, forestall.ErrUnavailable) || time.Since(began) > admitFor:
			return err
		}
		if conns.Reconnect.Wait(ctx, try) != nil {
			return err
		}
	}
}

func (e *epochs) note(all map[forestall.GroupID]uint64) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.known == nil {
		e.known = map[forestall.GroupID]uint64{}
	}
	for g, epoch := range all {
		e.known[g] = max(e.known[g], epoch)
	}
}

// read asks the guardian for all; what is known holds while it gives no answer.
func (e *epochs) read(ctx context.Context) map[forestall.GroupID]uint64 {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if all, err := e.guardian.Epochs(ctx); err == nil {
		e.note(all)
	}
	e.look(ctx)
	e.mu.Lock()
	defer e.mu.Unlock()
	return maps.Clone(e.known)
}

// look asks the guardian for which groups glass was broken here.
func (e *epochs) look(ctx context.Context) {
	if broken, err := e.guardian.Glass(ctx); err == nil {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.broken = broken
	}
}

// glass is what was broken for resource r of group g; nil: nothing. While there is
// any the guardian is asked each time, since orders may end it.
func (e *epochs) glass(ctx context.Context, g forestall.GroupID, r forestall.ResourceID) *forestall.BreakGlassPromotion {
	e.mu.Lock()
	broken := len(e.broken) > 0
	e.mu.Unlock()
	if broken {
		e.look(ctx)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if b := e.broken[g]; b.Resource == r && b.ID != "" {
		return &b
	}
	return nil
}

// of is the highest stored epoch of a group, as far as known.
func (e *epochs) of(g forestall.GroupID) uint64 {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.known[g]
}
