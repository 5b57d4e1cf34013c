package takeover

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler"
)

const (
	checkEvery  = 30 * time.Second // for each 1,000 groups
	retryEvery  = 10 * time.Second // while a check has a blocker, or clients cannot use the guest
	checkWithin = 20 * time.Second
	// perNode limits the checks that run on one node at a time.
	perNode = 8
	// A round of the fleet takes at most roundTicks seconds, with at least minPerTick groups in each.
	roundTicks, minPerTick = 60, 100
)

// failedEarlier is the blocker of a failed check whose findings this leader has not received.
const failedEarlier = "its last takeover check failed; wait a few seconds for the next check, which gives the reason"

// Config configures a Monitor.
type Config struct {
	State    func() fsm.State
	Evidence *evidence.Store
	Call     Call
	Voters   func() []scheduler.Voter
}

// Monitor repeats the takeover checks of all groups during one leadership. It implements
// scheduler.Prerequisites.
type Monitor struct {
	cfg     Config
	running sync.WaitGroup
	slots   map[forestall.NodeID]chan struct{} // semaphores; only Run uses the map

	mu     sync.Mutex // guards groups and their entries
	groups map[forestall.GroupID][]*entry
}

// entry is the state of one target's checks.
type entry struct {
	scheduler.TakeoverCheck
	answered, running bool
	due               time.Time
	retryAt           time.Time // set if the next check must not wait for a round of the fleet
	inputs            inputs    // of the last check
	// uplinkSince and storageSince are when those parts of Paths last changed.
	uplinkSince, storageSince time.Time
}

// inputs holds the state on which a check depends. A change repeats the check at once.
type inputs struct {
	spec       uint64
	node       forestall.NodeID
	tier       forestall.Tier
	definition string
	guest      forestall.GuestState
}

// NewMonitor returns a Monitor without results.
func NewMonitor(cfg Config) *Monitor {
	return &Monitor{cfg: cfg, slots: map[forestall.NodeID]chan struct{}{}, groups: map[forestall.GroupID][]*entry{}}
}

// Checks implements scheduler.Prerequisites. If this leader has no result for a target, it uses
// the failure that the node reports, because a failover does not wait for a check.
func (m *Monitor) Checks(g forestall.GroupID) (all []scheduler.TakeoverCheck) {
	reported := m.cfg.Evidence.FailedChecks(g)
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, e := range m.groups[g] {
		if e.answered {
			all = append(all, e.TakeoverCheck)
			reported = slices.DeleteFunc(reported, func(t scheduler.TakeoverTarget) bool { return t.Node == e.Node && t.Resource == e.Resource })
		}
	}
	for _, target := range reported {
		all = append(all, scheduler.TakeoverCheck{TakeoverTarget: target, TakeoverFindings: forestall.TakeoverFindings{Blocker: failedEarlier}})
	}
	return all
}

// RouterError implements scheduler.Prerequisites.
func (m *Monitor) RouterError(g forestall.GroupID, n forestall.NodeID) string {
	return m.cfg.Evidence.RouterError(g, n)
}

// Voters implements scheduler.Prerequisites.
func (m *Monitor) Voters() []scheduler.Voter { return m.cfg.Voters() }

// Run starts the checks that are due, until ctx ends.
func (m *Monitor) Run(ctx context.Context) {
	defer m.running.Wait()
	var round []forestall.GroupID
	var mark fsm.Mark
	for ticks := time.Tick(time.Second); ; {
		select {
		case <-ctx.Done():
			return
		case <-ticks:
		}
		s, now := m.cfg.State(), time.Now()
		if len(round) == 0 {
			round = s.GroupIDs()
			m.forgetRemoved(s)
		}
		n := min(max(minPerTick, s.GroupCount()/roundTicks+1), len(round))
		survey := scheduler.NewSurvey(s, scheduler.View{Nodes: m.cfg.Evidence.ViewNodes(now), Prerequisites: m}, now)
		changes, _ := s.ChangedSince(mark) // the round covers unknown changes
		mark = s.Mark()
		for g := range s.GroupsIn(slices.Concat(changes.Groups, m.urgent(now), round[:n])) {
			// The destination of a moving VM would report its own copy as a conflict.
			if op, _ := s.Operation(g.Operation); !op.Relocates() || op.State == forestall.AwaitingApproval {
				m.update(ctx, s, g, survey.TakeoverTargets(g), now)
			}
		}
		round = round[n:]
	}
}

// urgent returns the groups with a retry that is due, or with a guest whose state has changed.
func (m *Monitor) urgent(now time.Time) (groups []forestall.GroupID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, entries := range m.groups {
		if slices.ContainsFunc(entries, func(e *entry) bool {
			retry := !e.retryAt.IsZero() && !now.Before(e.retryAt)
			return !e.running && (retry || e.inputs.definition != "" && e.inputs.guest != m.cfg.Evidence.Guest(e.Resource, now))
		}) {
			groups = append(groups, id)
		}
	}
	slices.Sort(groups)
	return groups
}

func (m *Monitor) forgetRemoved(s fsm.State) {
	for id := range m.slots {
		if _, exists := s.Node(id); !exists {
			delete(m.slots, id)
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for id := range m.groups {
		if _, exists := s.Group(id); !exists {
			delete(m.groups, id)
		}
	}
}

// update replaces the targets of g, and starts the checks that are due.
func (m *Monitor) update(ctx context.Context, s fsm.State, g forestall.Group, targets []scheduler.TakeoverTarget, now time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	former, entries := m.groups[g.Spec.ID], make([]*entry, len(targets))
	for i, target := range targets {
		r, _ := s.Resource(target.Resource)
		e, current := &entry{}, inputs{g.Index, r.Node, r.Tier, r.VM.Definition, m.cfg.Evidence.Guest(r.ID, now)}
		if at := slices.IndexFunc(former, func(e *entry) bool { return e.Node == target.Node && e.Resource == r.ID && e.inputs.node == r.Node }); at >= 0 {
			e = former[at]
		}
		entries[i] = e
		if current.guest == forestall.GuestServing { // a later fault is a new one
			e.Paths, e.UplinkFor, e.StorageFor = forestall.VMPaths{}, 0, 0
		}
		if e.running || now.Before(e.due) && e.inputs == current && (e.To == "") == (target.To == "") {
			continue
		}
		e.TakeoverTarget, e.inputs, e.running = target, current, true
		slots := m.slots[target.Node]
		if slots == nil {
			slots = make(chan struct{}, perNode)
			m.slots[target.Node] = slots
		}
		s, g := s, g // only these copies escape to the heap
		m.running.Go(func() {
			slots <- struct{}{}
			f, err := m.cfg.Call.check(ctx, s, g, target, current.guest, checkWithin)
			<-slots
			m.record(e, f, err)
		})
	}
	m.groups[g.Spec.ID] = entries
}

func (m *Monitor) record(e *entry, f forestall.TakeoverFindings, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	e.running, e.retryAt, e.due = false, time.Time{}, now.Add(checkEvery*time.Duration(1+len(m.groups)/1000))
	e.trackPaths(f.Paths, now)
	switch {
	case errors.Is(err, errors.ErrUnsupported):
		e.answered, e.At = true, time.Time{}
		e.TakeoverFindings = forestall.TakeoverFindings{Warning: "the agent is too old to run takeover checks; upgrade it"}
	case err != nil: // the former result is too old to rely on
		e.answered, e.due, e.retryAt = false, now, now.Add(retryEvery)
	default:
		e.answered, e.At, e.TakeoverFindings = true, now.UTC(), f
	}
	if f.Blocker != "" || err == nil && e.inputs.guest.Troubled() {
		e.due = now.Add(retryEvery)
		e.retryAt = e.due
	}
}

// trackPaths updates for how long consecutive checks have had the result p.
func (e *entry) trackPaths(p forestall.VMPaths, now time.Time) {
	if p.Uplink == "" || p.Uplink != e.Paths.Uplink || p.ReachesGuest != e.Paths.ReachesGuest {
		e.uplinkSince = now
	}
	if p.Storage == "" || p.Storage != e.Paths.Storage {
		e.storageSince = now
	}
	e.Paths, e.UplinkFor, e.StorageFor = p, now.Sub(e.uplinkSince), now.Sub(e.storageSince)
}
