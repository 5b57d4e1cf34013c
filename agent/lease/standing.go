package lease

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/guardian"
)

// Ask queries whether an epoch is still valid. If the Answer is Granted, the epoch is
// valid for TTL from when the query was sent.
type Ask func(ctx context.Context, group forestall.GroupID, epoch uint64) (Answer, error)

// ValidEpochs tracks which writer epochs are valid. The node's routers use it to withhold
// responses from a writer whose lease may have expired (docs/adr/0043). Local and
// remote writers are treated alike. It is safe for concurrent use. Run must be called
// only once.
type ValidEpochs struct {
	ask    Ask // the leader
	holder Ask // the writer's own agent, where the leader does not say that it stands
	clock  func() guardian.Clock
	log    *slog.Logger
	kick   chan struct{} // holds one: something is due

	mu     sync.Mutex // guards groups and what is in them
	groups map[forestall.GroupID]*stand
}

// stand is the epoch of one route.
type stand struct {
	epoch  uint64
	sent   guardian.Clock // when that was asked for which the leader said that it stands
	ttl    time.Duration  // for so long after sent; 0: it does not, as far as is known
	due    time.Time
	busy   bool // being asked for now
	failed int  // questions in a row without an answer
}

// NewValidEpochs returns a Standing that queries the leader with ask, and falls back to
// querying the writer's agent with holder.
func NewValidEpochs(ask, holder Ask, clock func() guardian.Clock, log *slog.Logger) *ValidEpochs {
	return &ValidEpochs{ask: ask, holder: holder, clock: clock, log: log, kick: make(chan struct{}, 1), groups: map[forestall.GroupID]*stand{}}
}

// Valid reports whether epoch is still valid for group. It returns true for untracked
// groups, which have multiple writers.
func (s *ValidEpochs) Valid(group forestall.GroupID, epoch uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.groups[group]
	switch {
	case g == nil:
		return true
	case g.epoch != epoch || g.ttl == 0:
		return false
	}
	return g.ttl > passed(g.sent, s.clock())
}

// passed is the longest time that any of the host's clocks saw pass: one that was
// paused must not take an old answer for a new one.
func passed(since, now guardian.Clock) time.Duration {
	return max(now.Mono-since.Mono, now.Boot-since.Boot, now.Wall-since.Wall, 0)
}

// Set replaces the tracked epochs. A new epoch is not valid until a query has
// confirmed it.
func (s *ValidEpochs) Set(epochs map[forestall.GroupID]uint64) {
	s.set(epochs, false)
	signal(s.kick)
}

// Watch is like Set, but queries each new epoch once before it returns, so that a
// route applied next works immediately. Run retries failed queries.
func (s *ValidEpochs) Watch(ctx context.Context, epochs map[forestall.GroupID]uint64) {
	var wg sync.WaitGroup
	for group, g := range s.set(epochs, true) {
		wg.Go(func() { s.renew(ctx, group, g) })
	}
	wg.Wait()
}

// set returns what is new; busy: the caller asks for that.
func (s *ValidEpochs) set(epochs map[forestall.GroupID]uint64, busy bool) map[forestall.GroupID]*stand {
	s.mu.Lock()
	defer s.mu.Unlock()
	fresh := map[forestall.GroupID]*stand{}
	for group := range s.groups {
		if _, ok := epochs[group]; !ok {
			delete(s.groups, group)
		}
	}
	for group, epoch := range epochs {
		if g := s.groups[group]; g != nil && g.epoch == epoch {
			continue
		}
		g := &stand{epoch: epoch, busy: busy}
		s.groups[group], fresh[group] = g, g
	}
	return fresh
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// expiresSoon is the remainder of a lease below which its writer has probably missed a renewal.
const expiresSoon = time.Second

// renew asks once and says when to ask again.
func (s *ValidEpochs) renew(ctx context.Context, group forestall.GroupID, g *stand) {
	sent, began := s.clock(), time.Now()
	s.mu.Lock()
	within := firstTry
	if g.ttl > 0 {
		within = max(g.ttl/patience, again.Min)
	}
	s.mu.Unlock()
	a, err := timed(ctx, within, s.ask, group, g.epoch)
	// A writer that is cut off from the servers may continue, and its guardian knows for how long.
	// It is asked before the leader's lease expires, or the router would drop connections in between.
	if granted := err == nil && a.Granted; !granted || a.TTL < expiresSoon {
		at, from := s.clock(), time.Now()
		if b, e := timed(ctx, within, s.holder, group, g.epoch); e == nil && b.Granted && (!granted || b.TTL > a.TTL) {
			a, err, sent, began = b, nil, at, from
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	g.busy = false
	switch {
	case err != nil: // says nothing
		g.failed++
		g.due = time.Now().Add(again.Delay(g.failed))
		s.log.Debug("cannot confirm the writer's epoch; retrying", "group", group, "epoch", g.epoch, "err", err)
	case !a.Granted:
		if g.ttl > 0 {
			s.log.Info("the writer's epoch is no longer valid; the router stops forwarding its responses", "group", group, "epoch", g.epoch, "reason", a.Reason)
		}
		g.ttl, g.failed, g.due = 0, 0, began.Add(again.Max+time.Duration(rand.Int64N(int64(again.Max))))
	default: // what is left by the writer's own word may be next to nothing
		g.sent, g.ttl, g.failed, g.due = sent, a.TTL, 0, next(began, max(a.TTL, share*again.Min))
	}
	signal(s.kick)
}

// Confirm accepts the leader's response that an epoch is valid for ttl.
type Confirm func(group forestall.GroupID, epoch uint64, ttl time.Duration)

// Begin must be called before another request is sent that also checks epochs. Its result
// extends a valid epoch, counting from this call, and postpones the next query of Run.
func (s *ValidEpochs) Begin() Confirm {
	sent, began := s.clock(), time.Now()
	return func(group forestall.GroupID, epoch uint64, ttl time.Duration) {
		s.mu.Lock()
		defer s.mu.Unlock()
		now := s.clock()
		if g := s.groups[group]; g != nil && g.epoch == epoch && g.ttl > 0 {
			if ttl-passed(sent, now) > g.ttl-passed(g.sent, now) {
				g.sent, g.ttl = sent, ttl
			}
			if due := began.Add(ttl * 9 / 20); due.After(g.due) { // just after the next report, at the default TTL
				g.due = due
			}
		}
	}
}

func timed(ctx context.Context, within time.Duration, ask Ask, group forestall.GroupID, epoch uint64) (Answer, error) {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	return ask(ctx, group, epoch)
}

// Run refreshes the tracked epochs until ctx ends.
func (s *ValidEpochs) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		wait := time.Duration(0)
		s.mu.Lock()
		for group, g := range s.groups {
			switch left := time.Until(g.due); {
			case g.busy:
			case left <= 0:
				g.busy = true
				wg.Go(func() { s.renew(ctx, group, g) })
			case wait == 0 || left < wait:
				wait = left
			}
		}
		s.mu.Unlock()
		if !rest(ctx, wait, s.kick) {
			return nil
		}
	}
}
