// Package epochs caches the epochs and break-glass promotions that the guardian has stored.
package epochs

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/backoff"
)

// Guardian is the part of the guardian's API that a Cache uses.
type Guardian interface {
	Admit(ctx context.Context, group forestall.GroupID, epoch uint64, glass string) error
	Epochs(ctx context.Context) (map[forestall.GroupID]uint64, error)
	Glass(ctx context.Context) (map[forestall.GroupID]forestall.BreakGlassPromotion, error)
}

// Cache remembers what the guardian stored last, so that it need not be asked
// each second. It only ever says less than the guardian knows.
type Cache struct {
	guardian Guardian

	mu     sync.Mutex // guards what follows
	known  map[forestall.GroupID]uint64
	broken map[forestall.GroupID]forestall.BreakGlassPromotion
}

// NewCache returns an empty Cache for g.
func NewCache(g Guardian) *Cache { return &Cache{guardian: g} }

var admitRetry = backoff.Policy{Min: 100 * time.Millisecond, Max: time.Second}

// admitFor is how long an order waits for a guardian that is being started.
const admitFor = 5 * time.Second

// Admit implements act.Admitter. It retries for up to admitFor while the guardian is
// starting.
func (c *Cache) Admit(ctx context.Context, group forestall.GroupID, epoch uint64, glass string) error {
	began := time.Now()
	for try := 0; ; try++ {
		err := c.guardian.Admit(ctx, group, epoch, glass)
		switch {
		case err == nil:
			c.note(map[forestall.GroupID]uint64{group: epoch})
			return nil
		case !errors.Is(err, forestall.ErrUnavailable) || time.Since(began) > admitFor:
			return err
		}
		if admitRetry.Wait(ctx, try) != nil {
			return err
		}
	}
}

func (c *Cache) note(all map[forestall.GroupID]uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.known == nil {
		c.known = map[forestall.GroupID]uint64{}
	}
	for g, epoch := range all {
		c.known[g] = max(c.known[g], epoch)
	}
}

// ReadAll asks the guardian for all; what is known holds while it gives no answer.
func (c *Cache) ReadAll(ctx context.Context) map[forestall.GroupID]uint64 {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if all, err := c.guardian.Epochs(ctx); err == nil {
		c.note(all)
	}
	c.RefreshBreakGlass(ctx)
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.known)
}

// RefreshBreakGlass asks the guardian for which groups glass was broken here.
func (c *Cache) RefreshBreakGlass(ctx context.Context) {
	if broken, err := c.guardian.Glass(ctx); err == nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.broken = broken
	}
}

// BreakGlass is what was broken for resource r of group g; nil: nothing. While there is
// any the guardian is asked each time, since orders may end it.
func (c *Cache) BreakGlass(ctx context.Context, g forestall.GroupID, r forestall.ResourceID) *forestall.BreakGlassPromotion {
	c.mu.Lock()
	broken := len(c.broken) > 0
	c.mu.Unlock()
	if broken {
		c.RefreshBreakGlass(ctx)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if b := c.broken[g]; b.Resource == r && b.ID != "" {
		return &b
	}
	return nil
}

// Highest is the highest stored epoch of a group, as far as known.
func (c *Cache) Highest(g forestall.GroupID) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.known[g]
}
