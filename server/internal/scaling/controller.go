// Package scaling runs a demand.Tracker on the leader for each group with traffic. It reports the demand
// against the capacity, and sets how many instances a group with max_instances should have. The planner
// then adds or removes them.
package scaling

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/demand"
	"github.com/forestall/forestall/server/fsm"
)

const (
	// sampleEvery spans two reports of each router.
	sampleEvery = 2 * time.Second
	// settleAfter is how long a new leader waits for the agents to reconnect.
	settleAfter = 5 * time.Second
	// scanEvery is the interval of the search for scaled groups without traffic.
	scanEvery = time.Minute
	// staleAfter is how long a group's status outlasts its last sample.
	staleAfter = 30 * time.Second
	// A history is stored every saveEvery, and a changed capacity after saveSoon.
	saveEvery, saveSoon = time.Hour, 30 * time.Second
	// maxSaves limits the histories in one pass, each of which has up to 12 kB.
	maxSaves = 8
)

// Meter measures the traffic. evidence.Store implements it.
type Meter interface {
	GroupsWithTraffic() []forestall.GroupID
	TakeLoad(forestall.GroupID, []forestall.ResourceID, time.Time) (demand.Sample, bool)
	NoteLoad(forestall.GroupID, []demand.Instance, demand.Pressure, time.Time)
	NoteOverload(_ forestall.GroupID, description string)
	NoteOverflow(_ forestall.GroupID, begin, scratch bool, now time.Time)
}

// Config connects a Controller to one leadership.
type Config struct {
	State    func() fsm.State
	Meter    Meter
	Decision func(forestall.GroupID) (forestall.Decision, bool)
	Commit   func(context.Context, ...fsm.Command) error
	Log      *slog.Logger
}

// Controller follows the demand while Run runs. The zero value is ready, and is safe for concurrent use.
type Controller struct {
	mu        sync.Mutex
	groups    map[forestall.GroupID]*group
	scannedAt time.Time
}

// group is what the leader knows about one group's load.
type group struct {
	*demand.Tracker
	created                   time.Time // distinguishes groups of the same name
	since, sampledAt, savedAt time.Time
	usedAt                    time.Time // it last had requests
	saved                     demand.State
	savedPeak                 float64
	supply                    supply
	standbyServes             bool
	overloadedAt              time.Time
}

// Run works until ctx ends, and then forgets everything.
func (c *Controller) Run(ctx context.Context, cfg Config) {
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.groups, c.scannedAt = nil, time.Time{}
	}()
	for began := time.Now(); ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(sampleEvery):
		}
		if time.Since(began) < settleAfter {
			recallOverloads(cfg.State(), cfg.Meter, time.Now())
			continue
		}
		for _, command := range c.pass(cfg, time.Now().UTC()) {
			if err := cfg.Commit(ctx, command); err != nil && ctx.Err() == nil {
				cfg.Log.Warn("demand or instance count not committed", "err", err)
			}
		}
	}
}

// pass samples all groups, and returns the commands to commit.
func (c *Controller) pass(cfg Config, now time.Time) []fsm.Command {
	s := cfg.State()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.discover(s, cfg.Meter, now)
	var scales, saves []fsm.Command
	for id, t := range c.groups {
		g, ok := s.Group(id)
		if !ok || g.Deleting || !g.CreatedAt.Equal(t.created) {
			delete(c.groups, id)
			continue
		}
		decision, _ := cfg.Decision(id)
		t.supply = supplyOf(s, g, decision, now)
		sampled := t.sample(g, cfg.Meter, now)
		cfg.Meter.NoteOverload(id, t.describeOverload(now))
		n, why := g.WantedInstances(), "the spec has changed"
		if sampled && t.supply.automatic {
			n, why = t.Decide(n, limitsOf(s, g))
		}
		if n != cmp.Or(g.ScaledTo, g.WantedInstances()) {
			scales = append(scales, fsm.Scale{Group: id, Instances: n, Reason: why})
		}
		if len(saves) < maxSaves && t.saveDue(n != g.WantedInstances(), now) {
			t.markSaved(t.State(), now)
			saves = append(saves, fsm.PutDemand{Demand: fsm.Demand{Group: id, State: t.saved}})
		}
	}
	return append(scales, saves...)
}

// discover begins to track the groups that have traffic, or that must be scaled even while they have none.
func (c *Controller) discover(s fsm.State, m Meter, now time.Time) {
	ids := m.GroupsWithTraffic()
	if now.Sub(c.scannedAt) >= scanEvery {
		c.scannedAt = now
		for g := range s.Groups() {
			if g.Spec.MaxInstances > 0 || g.ScaledTo > 0 {
				ids = append(ids, g.Spec.ID)
			}
		}
	}
	if c.groups == nil {
		c.groups = map[forestall.GroupID]*group{}
	}
	for g := range s.GroupsIn(slices.DeleteFunc(ids, func(id forestall.GroupID) bool { return c.groups[id] != nil })) {
		stored := s.Demand(g.Spec.ID).State
		t := &group{Tracker: demand.NewTracker(stored), created: g.CreatedAt, since: now}
		if a, known := s.Alert(forestall.Alert{Name: alertOverloaded, Group: g.Spec.ID}.Key()); known && a.Ended.IsZero() {
			t.overloadedAt = now
			t.ResumeOverload(now)
		}
		t.markSaved(stored, now)
		c.groups[g.Spec.ID] = t
	}
}

// sample passes the latest traffic to the tracker, and reports whether it was measured.
func (t *group) sample(g forestall.Group, m Meter, now time.Time) bool {
	sample, known := m.TakeLoad(g.Spec.ID, t.supply.routed, now)
	if !known || g.Spec.Stopped() {
		return false
	}
	sample.At, sample.Length = now, now.Sub(t.sampledAt)
	if sample.Length <= 0 || sample.Length > staleAfter {
		sample.Length = sampleEvery
	}
	sample.Faulty, sample.Uneven = sample.Faulty || t.supply.failed, sample.Uneven || t.supply.uneven
	service := demand.Service{Declared: declaredCapacity(g.Spec), Timeout: cmp.Or(g.Spec.CallerTimeout.D(), time.Second)}
	if p := g.Spec.Process; p != nil {
		service.Release = fmt.Sprint(p.Artifact, "/", g.Revisions.Stable)
	}
	if t.Observe(sample, service); sample.Rate() > 0 {
		t.usedAt = now
	}
	t.sampledAt = now
	t.noteOverload(now)
	m.NoteLoad(g.Spec.ID, sample.Instances, t.Pressure(len(sample.Instances)), now)
	// A new leader does not know that a standby has a share, and must not wait for the overload to return.
	if p := t.Pressure(len(t.supply.routed)); p.Used >= demand.HighLoad && mayOverflow(g.Spec) {
		needed := p.Saturated || p.Used > 1 && t.State().Capacity.Basis == demand.ByOverload
		m.NoteOverflow(g.Spec.ID, needed && !t.supply.held, g.Spec.ScratchData, now)
	}
	t.standbyServes = len(sample.Instances) > len(t.supply.routed)
	return true
}

func (t *group) markSaved(state demand.State, now time.Time) {
	peak, forecast := state.Peak(now)
	if t.saved, t.savedAt, t.savedPeak = state, now, peak; !forecast {
		t.savedPeak = math.Inf(1)
	}
}

// saveDue reports whether the state should be stored. A group that has been idle for a day causes no writes.
func (t *group) saveDue(scaled bool, now time.Time) bool {
	state, age := t.State(), now.Sub(t.savedAt)
	was, _ := t.saved.Capacity.Effective()
	is, _ := state.Capacity.Effective()
	// The cost optimizer reads the stored state, and must not plan for less than the present rate.
	changed := math.Abs(is-was) > was/5 || state.Rate > 1.25*t.savedPeak+1
	return scaled || state.Ceiling != t.saved.Ceiling || changed && age >= saveSoon || age >= saveEvery && now.Sub(t.usedAt) < 24*time.Hour
}
