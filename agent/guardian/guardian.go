package guardian

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/file/durable"
)

// stopFor bounds one try to stop a resource: each begins with a kill, so one
// that waits for something else must not go on for long.
const stopFor = time.Second

const guardFile = "guard"

// Config configures a Guardian.
type Config struct {
	// Dir is the directory of the guard file. If possible, it should not be on the same
	// disk as the guarded resources.
	Dir string
	// Stop stops a resource without help from the agent. It must return nil only after all
	// of the resource's processes have exited, and is retried until it does.
	Stop func(ctx context.Context, resource forestall.ResourceID) error
	// Track, if set, is called every Tick for each guarded resource, so that Stop can be
	// prepared while the disk still responds. It must not block.
	Track func(resource forestall.ResourceID)
	// Clock reads the host's clocks. The default is Now.
	Clock func() Clock
	// Log may block without delaying a stop. See NonBlocking.
	Log *slog.Logger
	// Page shares the leases with the backup guardian. It is nil if there is none.
	Page *Page
	// Mate is the command line of the backup guardian that Serve keeps running. If it is
	// empty, no writer is stopped while the guardian is dead or frozen.
	Mate []string
	// Watchdog is an optional device that resets the host if the guardian fails.
	Watchdog Watchdog
}

// track reports the resource that g guards, if any, to Track.
func (cfg Config) track(g Group) {
	if r := cmp.Or(g.Holder, g.Stopping); r != "" && cfg.Track != nil {
		cfg.Track(r)
	}
}

// Guardian enforces the leases of one node. Its methods are safe for concurrent use.
// They require Run to be running, since Run stops writers and writes the guard file.
type Guardian struct {
	cfg  Config
	path string
	born uint64        // random: tells this guardian's tickets from an earlier one's
	kick chan struct{} // holds one: something is to be stopped, or is held now
	save chan struct{} // holds one: something is to be stored

	flushLog func()

	mu      sync.Mutex // guards what follows; never held while stopping or storing
	groups  map[forestall.GroupID]Group
	blind   bool                          // groups that are not listed are blind
	halting map[forestall.ResourceID]bool // being stopped now
	changed chan struct{}                 // closed and replaced when a stop or a store ended
	want    uint64                        // changes to store
	have    uint64                        // changes stored
	failed  error                         // why the last store did not work; nil: it did

	dormant   map[forestall.GroupID]dormantGroup  // not in groups
	idleSince map[forestall.GroupID]time.Duration // Clock.Mono
}

// New creates cfg.Dir if necessary and loads the guard file. An unreadable file is not
// an error, but sets Group.Blind for every group.
func New(cfg Config) (*Guardian, error) {
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("guardian: %w", err)
	}
	if cfg.Clock == nil {
		cfg.Clock = Now
	}
	g := &Guardian{
		cfg: cfg, path: filepath.Join(cfg.Dir, guardFile), born: rand.Uint64(),
		kick: make(chan struct{}, 1), save: make(chan struct{}, 1), changed: make(chan struct{}),
		halting: map[forestall.ResourceID]bool{},
		dormant: map[forestall.GroupID]dormantGroup{}, idleSince: map[forestall.GroupID]time.Duration{},
	}
	g.cfg.Log, g.flushLog = NonBlocking(cfg.Log)
	f, err := load(g.path)
	if err != nil {
		cfg.Log.Error("guard file is unreadable; this node rejects tasks and leases for every epoch that may have been issued", "err", err)
		f.Blind = true
	}
	g.blind, g.groups = f.Blind, map[forestall.GroupID]Group{}
	for id, s := range f.Groups {
		g.groups[id] = Group(s).Init(g.born)
	}
	if cfg.Page == nil {
		return g, nil
	}
	// What a guardian before us left there is newer than its file: we go on where
	// it was cut off, as one that had not been scheduled meanwhile.
	lives, err := cfg.Page.read()
	if err != nil {
		cfg.Log.Warn("cannot read the leases of the previous guardian", "err", err)
	}
	for id, s := range lives {
		f := g.groups[id]
		if s.Epoch < f.Epoch || s.Burned < f.Burned || s.Withheld < f.Withheld {
			continue // not of the guardian that wrote the file
		}
		if s.Promised != f.Promised { // whichever is the newer
			s.bound = max(s.bound, s.slow+max(s.Promised.For, f.Promised.For))
		}
		s.stored, s.later = s.stored && !differs(s, f), f.later
		g.put(id, s)
	}
	return g, nil
}

// group returns what is known of id; g.mu is held.
func (g *Guardian) group(id forestall.GroupID) Group {
	g.use(id)
	s, ok := g.groups[id]
	if !ok {
		s = Group{Blind: g.blind}.Init(g.born)
	}
	return s
}

// put replaces group id by next and has done what that asks for: the stop is
// ordered at once, and stored after. g.mu is held.
func (g *Guardian) put(id forestall.GroupID, next Group) {
	was, known := g.groups[id]
	g.groups[id] = next
	if next.Stopping != was.Stopping || next.Holder != was.Holder {
		signal(g.kick)
	}
	if !known || differs(was, next) {
		g.want++
		signal(g.save)
	}
}

// show publishes what is known for the mate, before anybody is answered. g.mu is
// held: it is memory, and waits for nothing.
func (g *Guardian) show() {
	if g.cfg.Page == nil {
		return
	}
	if err := g.cfg.Page.write(g.groups); err != nil {
		g.cfg.Log.Error("cannot share the leases with the backup guardian", "err", err)
	}
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// step looks at the clocks, takes one step of group id, and returns when all
// that was decided so far is on disk.
func (g *Guardian) step(ctx context.Context, id forestall.GroupID, f func(s Group) (Group, error)) error {
	g.mu.Lock()
	s := g.group(id).Advance(g.cfg.Clock())
	next, err := f(s)
	if err == nil {
		s = next
	}
	if _, known := g.groups[id]; known || err == nil {
		g.put(id, s)
		g.show()
	}
	want := g.want
	g.mu.Unlock()
	if err != nil {
		return fmt.Errorf("guardian: group %s: %w", id, err)
	}
	var failed error
	err = g.until(ctx, func() bool {
		if failed = nil; g.have < want {
			failed = g.failed
		}
		return g.have >= want || failed != nil
	})
	if err := errors.Join(err, failed); err != nil {
		return fmt.Errorf("guardian: group %s: store the epoch: %w", id, err)
	}
	return nil
}

// until waits for cond, which is called with g.mu held.
func (g *Guardian) until(ctx context.Context, cond func() bool) error {
	for {
		g.mu.Lock()
		ok, changed := cond(), g.changed
		g.mu.Unlock()
		if ok {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Run checks the leases every Tick, stops writers whose lease has ended, and writes
// the guard file, until ctx ends. It is idle while no lease is held.
func (g *Guardian) Run(ctx context.Context) error {
	defer g.flushLog()
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { g.store(ctx) })
	if g.cfg.Watchdog != nil {
		wg.Go(func() { g.watch(ctx) })
	}
	for {
		halt, next := g.look()
		for _, r := range halt {
			wg.Go(func() { g.halt(ctx, r) })
		}
		var tick <-chan time.Time
		if next > 0 {
			tick = time.After(next)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-g.kick:
		case <-tick:
		}
	}
}

// look takes one look at every group. It returns what to stop now, and when to
// look again by itself: at a lease's very end, or after a Tick; 0: not at all.
func (g *Guardian) look() (halt []forestall.ResourceID, again time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := g.cfg.Clock()
	for id, s := range maps.Clone(g.groups) {
		next := s.Advance(now)
		if s.Holder != next.Holder {
			g.cfg.Log.Warn("lease expired; stopping the writer", "group", id, "resource", s.Holder, "epoch", s.Epoch)
		}
		g.put(id, next)
		g.cfg.track(next)
		if r := next.Stopping; r != "" && !g.halting[r] {
			g.halting[r] = true
			halt = append(halt, r)
		}
		switch {
		case next.Holder != "":
			again = min(cmp.Or(again, Tick), max(next.Left(), time.Millisecond))
		case next.Stopping != "":
			again = cmp.Or(again, Tick)
		}
	}
	g.show()
	return halt, again
}

// halt stops r; when that fails, the next look tries again.
func (g *Guardian) halt(ctx context.Context, r forestall.ResourceID) {
	err := stop(ctx, g.cfg.Stop, r)
	if err != nil {
		g.cfg.Log.Error("cannot stop the writer; retrying", "resource", r, "err", err)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.halting, r)
	if err != nil {
		return
	}
	for id, s := range maps.Clone(g.groups) {
		g.put(id, s.Stopped(r))
	}
	g.show()
	g.broadcast()
}

// stop is one try.
func stop(ctx context.Context, f func(context.Context, forestall.ResourceID) error, r forestall.ResourceID) error {
	ctx, cancel := context.WithTimeout(ctx, stopFor)
	defer cancel()
	return f(ctx, r)
}

func (g *Guardian) broadcast() {
	close(g.changed)
	g.changed = make(chan struct{})
}

// store writes the guard file when there is something to store, and every Tick
// again while it cannot.
func (g *Guardian) store(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.save:
		}
		g.mu.Lock()
		groups, blind, want := maps.Clone(g.groups), g.blind, g.want
		for id, d := range g.dormant {
			groups[id] = d.group()
		}
		g.mu.Unlock()
		f := file{blind, make(map[forestall.GroupID]kept, len(groups))}
		for id, s := range groups {
			f.Groups[id] = kept(s)
		}
		data, err := encode(f)
		if err == nil {
			err = durable.WriteReserved(g.path, data, 0o600)
		}
		g.mu.Lock()
		if g.failed = err; err == nil {
			g.have = want
			for id, s := range g.groups {
				g.groups[id] = s.Stored(groups[id])
			}
			if g.have == g.want {
				g.retireIdle()
			}
			g.show()
		}
		g.broadcast()
		g.mu.Unlock()
		if err != nil {
			g.cfg.Log.Warn("cannot write the guard file; retrying", "err", err)
			select {
			case <-ctx.Done():
			case <-time.After(Tick):
			}
			signal(g.save)
		}
	}
}

// Admit checks and stores the epoch of a task. See Group.Admit.
func (g *Guardian) Admit(ctx context.Context, id forestall.GroupID, epoch uint64, glass string) error {
	return g.step(ctx, id, func(s Group) (Group, error) { return s.Admit(epoch, glass) })
}

// Break stores a break-glass promotion. See Group.Break.
func (g *Guardian) Break(ctx context.Context, id forestall.GroupID, b forestall.BreakGlassPromotion) error {
	return g.step(ctx, id, func(s Group) (Group, error) { return s.BreakGlass(b) })
}

// Glass returns the break-glass promotions on this node, by group.
func (g *Guardian) Glass(context.Context) (map[forestall.GroupID]forestall.BreakGlassPromotion, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	out := map[forestall.GroupID]forestall.BreakGlassPromotion{}
	for id, s := range g.groups {
		if s.Glass.ID != "" {
			out[id] = s.Glass
		}
	}
	return out, nil
}

// Floor sets the highest epoch ever issued for a group. See Group.Floor.
func (g *Guardian) Floor(_ context.Context, id forestall.GroupID, issued uint64) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if s := g.group(id); s.Blind {
		g.groups[id] = s.Floor(issued)
	}
	return nil
}

// Ticket returns the ticket for a lease request that is about to be sent.
func (g *Guardian) Ticket(_ context.Context, id forestall.GroupID) (Ticket, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	s := g.group(id).Advance(g.cfg.Clock())
	if _, known := g.groups[id]; !known {
		g.groups[id] = s // nothing to store, but its age must run from here
	}
	g.put(id, s)
	g.show()
	return s.Ticket(), nil
}

// Grant applies and stores a lease grant. See Group.Grant.
func (g *Guardian) Grant(ctx context.Context, id forestall.GroupID, t Ticket, holder forestall.ResourceID, epoch uint64, ttl time.Duration) error {
	return g.step(ctx, id, func(s Group) (Group, error) { return s.Grant(t, holder, epoch, ttl) })
}

// Revoke permanently revokes all epochs up to epoch. It returns nil only after that is
// on disk and the group's writer on this node has stopped (safety rule 1).
func (g *Guardian) Revoke(ctx context.Context, id forestall.GroupID, epoch uint64) error {
	err := g.step(ctx, id, func(s Group) (Group, error) { return s.Revoke(epoch), nil })
	if err != nil {
		return err
	}
	if err := g.until(ctx, func() bool { return g.group(id).Stopping == "" }); err != nil {
		return fmt.Errorf("guardian: group %s: the writer is still being stopped: %w", id, err)
	}
	return nil
}

// Release stops guarding holder and leaves it running. See Group.Release.
func (g *Guardian) Release(ctx context.Context, id forestall.GroupID, holder forestall.ResourceID, epoch uint64) error {
	return g.step(ctx, id, func(s Group) (Group, error) { return s.Release(holder, epoch), nil })
}

// Promise gives a peer grant to a writer on another node, and returns when it is on
// disk. See Group.Promise.
func (g *Guardian) Promise(ctx context.Context, id forestall.GroupID, epoch uint64, ttl time.Duration, round uint64) error {
	return g.step(ctx, id, func(s Group) (Group, error) { return s.GrantToPeer(epoch, ttl, round) })
}

// Acquit releases a peer grant. See Group.Acquit.
func (g *Guardian) Acquit(ctx context.Context, id forestall.GroupID, round uint64) error {
	return g.step(ctx, id, func(s Group) (Group, error) { return s.ReleasePeerGrant(round), nil })
}

// Withhold durably stops peer grants for epochs up to epoch, and returns the remaining
// duration of the last grant. See Group.Withhold.
func (g *Guardian) Withhold(ctx context.Context, id forestall.GroupID, epoch uint64) (left time.Duration, err error) {
	err = g.step(ctx, id, func(s Group) (Group, error) {
		next, err := s.StopPeerGrants(epoch)
		left = next.PeerGrantLeft()
		return next, err
	})
	return left, err
}

// Leases returns the current leases, by group.
func (g *Guardian) Leases(context.Context) (map[forestall.GroupID]Held, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	out, now := map[forestall.GroupID]Held{}, g.cfg.Clock()
	for id, s := range g.groups {
		if s.Holder != "" {
			out[id] = s.held(now)
		}
	}
	return out, nil
}

// MayWrite reports whether holder may begin to write as epoch now.
func (g *Guardian) MayWrite(_ context.Context, id forestall.GroupID, holder forestall.ResourceID, epoch uint64) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.group(id).MayWrite(g.cfg.Clock(), holder, epoch)
}

// Epochs returns the highest stored epoch of each group.
func (g *Guardian) Epochs(context.Context) (map[forestall.GroupID]uint64, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	out := make(map[forestall.GroupID]uint64, len(g.groups))
	for id, s := range g.groups {
		out[id] = s.Epoch
	}
	for id, d := range g.dormant {
		out[id] = d.epoch
	}
	return out, nil
}
