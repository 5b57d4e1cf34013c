// Package follow keeps external systems, such as load balancers and DNS zones, in sync
// with routes. It retries failures, reports status, and does not let an unresponsive
// system delay a route change. Each integration implements [Place].
//
// These systems do not check the writer's epoch, so none of them provides fencing.
package follow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/routing"
)

// ErrUnreachable indicates that a target is unreachable. Until it responds again, Apply waits
// neither for it nor for the other targets of the same Sink.
var ErrUnreachable = errors.New("not responding")

// Place is an external target for one group's route. Its methods are never called
// concurrently.
type Place interface {
	fmt.Stringer // display name, such as "HAProxy backend pg"
	// Fit updates the target to match r, where its configuration permits, and returns the
	// endpoints' connection counts. It is called for each new route and once a second. A
	// difference while r is unchanged means that the target was modified externally.
	Fit(ctx context.Context, r forestall.Route) ([]forestall.EndpointStatus, error)
	// Forget is called when the group is deleted, released or no longer routed by this
	// node.
	Forget(ctx context.Context) error
}

// Config contains the parameters for [New].
type Config struct {
	Places map[forestall.GroupID]Place
	// Last are the routes known before a restart: older ones are refused.
	Last []forestall.Route
	// Within is the timeout for one attempt on one target. The default is 1 s.
	Within time.Duration
	// ExcludeFailed removes failed endpoints from the routes that the places get. It suits only
	// a target that a single agent writes, because the route's version does not change.
	ExcludeFailed bool
	Log           *slog.Logger
}

// lookEvery is how soon another's change is seen.
const lookEvery = time.Second

// patience is how long Apply and Remove wait for their effect; what takes longer goes
// on without them.
const patience = 2 * time.Second

// Sink implements routing.Sink. It is safe for concurrent use. Call Run only once.
type Sink struct {
	cfg    Config
	wake   chan wish
	closed chan struct{} // closed when Run takes no more

	mu        sync.Mutex // guards what follows
	followers []*follower
	deaf      error // why a place could not be asked when that was tried last; nil: it could

	failed   []forestall.ResourceID
	failedAt time.Time
}

// SetFailed implements routing.FailureSink. It takes effect within a second, and only with
// Config.ExcludeFailed.
func (s *Sink) SetFailed(failed []forestall.ResourceID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failed, s.failedAt = failed, time.Now()
}

// usable returns the part of r that the places should publish.
func (s *Sink) usable(r forestall.Route) forestall.Route {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.cfg.ExcludeFailed || time.Since(s.failedAt) > routing.FailedFor {
		return r
	}
	return routing.WithoutFailed(r, s.failed)
}

// wish is a follower that is to be made to fit now; done is closed when that was
// tried.
type wish struct {
	f    *follower
	done chan struct{}
}

// follower is a place and what is known of it.
type follower struct {
	group forestall.GroupID
	place Place
	state
}

// state without a route is that of a group that has none.
type state struct {
	route forestall.Route // the newest
	tried uint64          // its version, once it was tried to put it in force
	err   error           // why it is not in force, or was changed since
	ends  []forestall.EndpointStatus
	left  bool // has no route, and was told so
}

// New returns a sink that applies cfg.Last once Run is called.
func New(cfg Config) *Sink {
	if cfg.Within <= 0 {
		cfg.Within = time.Second
	}
	s := &Sink{cfg: cfg, wake: make(chan wish), closed: make(chan struct{})}
	for group, place := range cfg.Places {
		f := &follower{group: group, place: place}
		if i := slices.IndexFunc(cfg.Last, func(r forestall.Route) bool { return r.Group == group }); i >= 0 {
			f.route = cfg.Last[i]
		}
		s.followers = append(s.followers, f)
	}
	slices.SortFunc(s.followers, func(a, b *follower) int { return cmp.Compare(a.group, b.group) })
	return s
}

// Run keeps the targets in sync until ctx is done. It leaves them unchanged on exit.
func (s *Sink) Run(ctx context.Context) error {
	defer close(s.closed)
	ticks := time.NewTicker(lookEvery)
	defer ticks.Stop()
	s.tend(ctx, s.followers)
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-ticks.C:
			s.tend(ctx, s.followers)
		case w := <-s.wake:
			s.tend(ctx, []*follower{w.f})
			close(w.done)
		}
	}
}

// Apply sets the route of the group's target, if there is one, and waits for the first
// attempt. Failed attempts are retried every second. Apply stops waiting after two
// seconds, and Status reports the eventual result. An older route is rejected with
// ErrConflict.
func (s *Sink) Apply(ctx context.Context, r forestall.Route) error {
	f := s.of(r.Group)
	if f == nil {
		return nil
	}
	wait, err := s.take(f, r)
	if err != nil {
		return err
	}
	if wait {
		if err := s.now(ctx, f); err != nil {
			return err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return f.err
}

func (s *Sink) of(g forestall.GroupID) *follower {
	if i := slices.IndexFunc(s.followers, func(f *follower) bool { return f.group == g }); i >= 0 {
		return s.followers[i]
	}
	return nil
}

// take notes r and says whether to wait for its effect.
func (s *Sink) take(f *follower, r forestall.Route) (wait bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if news, err := routing.Supersedes(r, f.route); err != nil || !news {
		return false, err
	}
	f.route, f.err, f.left = r, s.deaf, false
	return s.deaf == nil, nil
}

// now has Run see to f, and waits until it did, or patience ends.
func (s *Sink) now(ctx context.Context, f *follower) error {
	late := time.NewTimer(patience)
	defer late.Stop()
	done := make(chan struct{})
	select {
	case s.wake <- wish{f, done}:
	case <-s.closed:
		return nil
	case <-late.C: // Run is busy, and sees to all after that
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
	select {
	case <-done:
	case <-late.C:
	}
	return nil
}

// Remove drops the route of a group that was deleted or is no longer routed by this
// node.
func (s *Sink) Remove(ctx context.Context, g forestall.GroupID) error {
	f := s.of(g)
	if f == nil {
		return nil
	}
	s.mu.Lock()
	f.state = state{}
	s.mu.Unlock()
	return s.now(ctx, f)
}

// Status returns the applied routes. A route that could not be applied is reported
// with its error and its new version, so that operations do not wait for it.
func (s *Sink) Status() []forestall.RouterStatus {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []forestall.RouterStatus
	for _, f := range s.followers {
		if f.route.Group == "" {
			continue
		}
		st := forestall.RouterStatus{Group: f.group, Version: f.tried, Endpoints: f.ends, Unchecked: []string{f.place.String()}}
		if f.err != nil {
			st.Version, st.Error = f.route.Version, f.err.Error()
		}
		out = append(out, st)
	}
	return out
}

// tend makes places fit their routes. Where one cannot be asked the others are not.
func (s *Sink) tend(ctx context.Context, followers []*follower) {
	var deaf error
	for _, f := range followers {
		s.mu.Lock()
		old := f.state
		s.mu.Unlock()
		if old.route.Group == "" {
			s.leave(ctx, f, old)
			continue
		}
		next := old
		if next.err = deaf; deaf == nil {
			var ends []forestall.EndpointStatus
			if ends, next.err = s.attempt(ctx, f.place, old.route); ends != nil || next.err == nil {
				next.ends = ends
			}
		}
		if ctx.Err() != nil {
			return
		}
		if errors.Is(next.err, ErrUnreachable) {
			deaf = next.err
		}
		next.tried = next.route.Version
		s.mu.Lock()
		s.deaf = deaf
		if f.route.Version == old.route.Version && f.route.Epoch == old.route.Epoch { // else another came, or it was removed
			f.state = next
		}
		s.mu.Unlock()
		s.tell(f, old.err, next.err)
	}
}

func (s *Sink) attempt(ctx context.Context, p Place, r forestall.Route) ([]forestall.EndpointStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Within)
	defer cancel()
	ends, err := p.Fit(ctx, s.usable(r))
	if err != nil {
		err = fmt.Errorf("%s: %w", p, err)
	}
	return ends, err
}

// leave ends that f follows anything, once, or as often as it takes.
func (s *Sink) leave(ctx context.Context, f *follower, old state) {
	if old.left {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Within)
	defer cancel()
	next := state{}
	if err := f.place.Forget(ctx); err != nil {
		next.err = fmt.Errorf("%s: %w", f.place, err)
	}
	next.left = next.err == nil
	s.mu.Lock()
	if f.route.Group == "" { // else it has a route again
		f.state = next
	}
	s.mu.Unlock()
	s.tell(f, old.err, next.err)
}

// tell logs what became of a place, once.
func (s *Sink) tell(f *follower, before, now error) {
	switch {
	case now != nil && (before == nil || before.Error() != now.Error()):
		s.cfg.Log.Warn("failed to apply route", "group", f.group, "err", now)
	case now == nil && before != nil:
		s.cfg.Log.Info("route applied after an earlier failure", "group", f.group, "reason", f.place.String())
	}
}
