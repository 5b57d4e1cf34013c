package lease

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/guardian"
)

const ttl = 4 * time.Second

// leader answers requests as a test wants it.
type leader struct {
	mu    sync.Mutex // guards what follows
	delay time.Duration
	err   error
	epoch uint64 // of every group; requests for others are refused
	gone  bool   // there is no such group any more
	asked int

	loss    string // on_control_loss
	members []Member
	index   uint64        // of the state
	knows   uint64        // what the writer last said to go by
	alone   time.Duration // for how long the writer goes on by itself, as its agent says
}

func (l *leader) renew(ctx context.Context, _ forestall.GroupID, _ forestall.ResourceID, epoch, revision uint64, _ bool) (Answer, error) {
	l.mu.Lock()
	l.asked++
	l.knows = revision
	delay, err, granted, gone := l.delay, l.err, epoch == l.epoch && !l.gone, l.gone
	loss, members, index := l.loss, l.members, l.index
	l.mu.Unlock()
	select {
	case <-time.After(delay):
	case <-ctx.Done():
		return Answer{}, ctx.Err()
	}
	if err != nil {
		return Answer{}, err
	}
	return Answer{
		Granted: granted, Released: gone, TTL: ttl, Reason: "the group is elsewhere",
		OnControlLoss: loss, Members: members, Revision: index,
	}, nil
}

func (l *leader) set(f func()) { l.mu.Lock(); f(); l.mu.Unlock() }

func (l *leader) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.asked
}

// home is one node: a guardian whose stop is noted, and a keeper.
type home struct {
	*Keeper
	l       *leader
	o       *others
	g       *guardian.Guardian
	mu      sync.Mutex // guards stopped
	stopped []forestall.ResourceID
	end     func() // of the keeper
}

func (h *home) seen() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.stopped)
}

func (h *home) keep(t *testing.T) {
	h.Keeper = New(h.g, h.l.renew, h.o, slog.New(slog.DiscardHandler), nil)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- h.Run(ctx) }()
	h.end = func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}
}

func story(t *testing.T, f func(t *testing.T, h *home)) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		h := &home{l: &leader{epoch: 7, delay: 5 * time.Millisecond}, o: &others{bound: map[forestall.NodeID]uint64{}}}
		began := time.Now()
		var err error
		h.g, err = guardian.New(guardian.Config{
			Dir: dir, Log: slog.New(slog.DiscardHandler),
			Clock: func() guardian.Clock {
				d := time.Since(began) + time.Hour
				return guardian.Clock{Mono: d, Boot: d, Wall: d}
			},
			Stop: func(_ context.Context, r forestall.ResourceID) error {
				h.mu.Lock()
				defer h.mu.Unlock()
				h.stopped = append(h.stopped, r)
				return nil
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- h.g.Run(ctx) }()
		h.keep(t)
		f(t, h)
		h.end()
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
}

func TestALeaseIsRenewedWellBeforeItEndsAndNotMoreOften(t *testing.T) {
	story(t, func(t *testing.T, h *home) {
		held, err := h.Hold(t.Context(), "pg", "db-1", 7)
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if held.Err() != nil || h.seen() > 0 || !h.MayWrite(t.Context(), "pg", "db-1", 7) {
			t.Error("lost although the leader granted every time")
		}
		if n := h.l.count(); n < 60*3/4 || n > 62 {
			t.Errorf("%d requests in a minute, for a lease of %v", n, ttl)
		}
	})
}

func TestALeaseSurvivesALeaderThatIsAwayForLessThanIt(t *testing.T) {
	story(t, func(t *testing.T, h *home) {
		held, err := h.Hold(t.Context(), "pg", "db-1", 7)
		if err != nil {
			t.Fatal(err)
		}
		for _, trouble := range []func(){
			func() { h.l.err = forestall.ErrUnavailable }, // says so
			func() { h.l.delay = time.Hour },              // says nothing
		} {
			time.Sleep(10 * time.Second)
			h.l.set(trouble)
			time.Sleep(1550 * time.Millisecond)
			h.l.set(func() { h.l.err, h.l.delay = nil, time.Millisecond })
		}
		time.Sleep(10 * time.Second)
		if held.Err() != nil || h.seen() > 0 {
			t.Error("lost within the lease")
		}
	})
}

func TestALeaseThatIsNotRenewedEndsByTheGuardianAndIsNotAskedForAnyMore(t *testing.T) {
	story(t, func(t *testing.T, h *home) {
		held, err := h.Hold(t.Context(), "pg", "db-1", 7)
		if err != nil {
			t.Fatal(err)
		}
		h.l.set(func() { h.l.err = forestall.ErrUnavailable })
		time.Sleep(ttl)
		if h.seen() != 1 {
			t.Fatal("the writer outlived its lease")
		}
		time.Sleep(time.Second)
		if !errors.Is(context.Cause(held), ErrLost) {
			t.Errorf("what depends on it goes on: %v", context.Cause(held))
		}
		h.l.set(func() { h.l.err = nil })
		before := h.l.count()
		time.Sleep(time.Minute)
		if n := h.l.count() - before; n > 0 {
			t.Errorf("%d requests for a lease that is over: a leader would wait for it", n)
		}
		if _, err := h.Hold(t.Context(), "pg", "db-1", 7); !errors.Is(err, guardian.ErrRevoked) {
			t.Errorf("the same epoch again: %v", err)
		}
	})
}

func TestARefusalBurnsTheEpochAndStopsTheWriterAtOnce(t *testing.T) {
	story(t, func(t *testing.T, h *home) {
		held, err := h.Hold(t.Context(), "pg", "db-1", 7)
		if err != nil {
			t.Fatal(err)
		}
		h.l.set(func() { h.l.epoch = 8 })
		time.Sleep(ttl/share + 100*time.Millisecond)
		if !errors.Is(context.Cause(held), ErrLost) || h.seen() != 1 {
			t.Errorf("cause %v, stopped %d", context.Cause(held), h.seen())
		}
		if _, err := h.Hold(t.Context(), "pg", "db-1", 7); !errors.Is(err, forestall.ErrRefused) {
			t.Errorf("epoch 7 after a refusal: %v", err)
		}
		if _, err := h.Hold(t.Context(), "pg", "db-1", 8); err != nil {
			t.Errorf("the next epoch: %v", err)
		}
	})
}

func TestAnAgentThatRestartsGoesOnWithWhatItsGuardianHolds(t *testing.T) {
	story(t, func(t *testing.T, h *home) {
		if _, err := h.Hold(t.Context(), "pg", "db-1", 7); err != nil {
			t.Fatal(err)
		}
		for range 5 {
			time.Sleep(3 * time.Second)
			h.end()
			time.Sleep(time.Second)
			h.keep(t)
		}
		time.Sleep(3 * ttl)
		if h.seen() > 0 || !h.MayWrite(t.Context(), "pg", "db-1", 7) {
			t.Error("the lease was lost by a restart of the agent")
		}
	})
}

func TestADroppedLeaseIsBurnedStoppedAndNotAskedForAgain(t *testing.T) {
	story(t, func(t *testing.T, h *home) {
		held, err := h.Hold(t.Context(), "pg", "db-1", 7)
		if err != nil {
			t.Fatal(err)
		}
		if err := h.Drop(t.Context(), "pg", "db-1", 7); err != nil || h.seen() != 1 || held.Err() == nil {
			t.Errorf("%v, stopped %d, %v", err, h.seen(), held.Err())
		}
		before := h.l.count()
		time.Sleep(time.Minute)
		if n := h.l.count() - before; n > 0 {
			t.Errorf("%d requests after it", n)
		}
	})
}

func TestAFenceOfAnotherResourceLeavesTheWriterBesideItAlone(t *testing.T) {
	story(t, func(t *testing.T, h *home) {
		held, err := h.Hold(t.Context(), "pg", "db-1", 7)
		if err != nil {
			t.Fatal(err)
		}
		if err := h.Drop(t.Context(), "pg", "db-2", 7); err != nil || h.seen() > 0 || held.Err() != nil || !h.MayWrite(t.Context(), "pg", "db-1", 7) {
			t.Errorf("%v, stopped %d, %v", err, h.seen(), held.Err())
		}
	})
}

func TestAWriterWhoseGroupIsNoMoreIsLetGoAndNotStopped(t *testing.T) {
	story(t, func(t *testing.T, h *home) {
		if _, err := h.Hold(t.Context(), "pg", "db-1", 7); err != nil {
			t.Fatal(err)
		}
		h.l.set(func() { h.l.gone = true })
		time.Sleep(3 * ttl)
		if h.seen() > 0 || h.MayWrite(t.Context(), "pg", "db-1", 7) {
			t.Errorf("stopped %d times, may write: %v", h.seen(), h.MayWrite(t.Context(), "pg", "db-1", 7))
		}
		before := h.l.count()
		time.Sleep(time.Minute)
		if n := h.l.count() - before; n > 0 {
			t.Errorf("%d requests after it", n)
		}
	})
}

func TestAWriterThatIsHandedBackIsGuardedAndAskedForNoMore(t *testing.T) {
	story(t, func(t *testing.T, h *home) {
		if _, err := h.Hold(t.Context(), "pg", "db-1", 7); err != nil {
			t.Fatal(err)
		}
		if err := h.Release(t.Context(), "pg", "db-2", 7); err != nil || !h.MayWrite(t.Context(), "pg", "db-1", 7) {
			t.Errorf("a standby that is handed back takes the writer's lease along: %v", err)
		}
		for range 2 { // an order that was cut short comes again
			if err := h.Release(t.Context(), "pg", "db-1", 7); err != nil {
				t.Fatal(err)
			}
		}
		asked := h.l.count()
		time.Sleep(10 * ttl)
		if n := h.seen(); n > 0 || h.l.count() > asked+1 {
			t.Errorf("stopped %d times, asked for %d times more", n, h.l.count()-asked)
		}
		if _, err := h.Hold(t.Context(), "pg", "db-1", 7); !errors.Is(err, guardian.ErrRevoked) {
			t.Errorf("held again: %v", err)
		}
	})
}

func TestHoldingWaitsForAnAnswerAndTakesARefusal(t *testing.T) {
	story(t, func(t *testing.T, h *home) {
		h.l.set(func() { h.l.err = forestall.ErrNotLeader })
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		if _, err := h.Hold(ctx, "pg", "db-1", 7); !errors.Is(err, forestall.ErrUnavailable) || !errors.Is(err, forestall.ErrNotLeader) {
			t.Errorf("nobody answers: %v", err)
		}
		if n := h.l.count(); n < 10 || n > 60 {
			t.Errorf("%d requests in 3 s", n)
		}
		h.l.set(func() { h.l.err = nil })
		if _, err := h.Hold(t.Context(), "pg", "db-1", 6); !errors.Is(err, forestall.ErrRefused) {
			t.Errorf("not the group's epoch: %v", err)
		}
		if _, err := h.Hold(t.Context(), "pg", "db-1", 7); err != nil {
			t.Error(err)
		}
	})
}

func TestALeaseCountsFromWhenItWasAskedFor(t *testing.T) {
	story(t, func(t *testing.T, h *home) {
		h.l.set(func() { h.l.delay = 700 * time.Millisecond })
		began := time.Now()
		if _, err := h.Hold(t.Context(), "pg", "db-1", 7); err != nil {
			t.Fatal(err)
		}
		h.l.set(func() { h.l.err = forestall.ErrUnavailable })
		for h.MayWrite(t.Context(), "pg", "db-1", 7) {
			time.Sleep(time.Millisecond)
		}
		if took := time.Since(began); took > ttl {
			t.Errorf("it could write for %v, counted from when it asked", took)
		}
	})
}
