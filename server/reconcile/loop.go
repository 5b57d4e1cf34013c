// Package reconcile implements the leader's control loop. Each pass turns agent
// reports into health changes, decisions and operation steps, commits them, and sends
// assignments and tasks. The package starts no goroutines and takes the time from its
// caller, so the simulator runs the same code as the server.
package reconcile

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/lease"
	"github.com/forestall/forestall/server/operation"
	"github.com/forestall/forestall/server/scheduler"
)

// Agents is the leader's connection to the agents.
type Agents interface {
	Connected(forestall.NodeID) bool
	// Assign sends each agent its assignment, if that has changed. See Assigner.
	Assign(fsm.State)
	// Order ensures that a task has been sent. It is called in every pass until the task
	// ends.
	Order(fsm.State, forestall.Task, time.Time)
	// Peers returns the peer API address of each connected agent.
	Peers() map[forestall.NodeID]string
}

// Listener is notified of the results of a pass.
type Listener interface {
	Decided(forestall.Decision)
	Ended(forestall.Operation)
	// Foretold receives the time between a completed switchover and the failure of its
	// source.
	Foretold(time.Duration)
}

// Config configures a Loop for one leadership. Since and all times passed to the Loop
// must come from the same clock, with monotonic readings if it has them.
type Config struct {
	Term     uint64
	Since    time.Time // start of the leadership
	Propose  func(context.Context, fsm.Request) (fsm.Result, error)
	State    func() fsm.State
	Seen     *evidence.Store
	Leases   *lease.Clock
	Agents   Agents
	Power    Power // nil if hosts cannot be powered off
	Listener Listener
	Log      *slog.Logger
}

// Loop holds the in-memory state of one leadership. Everything durable is in the Raft
// log. Except for Commit, its methods must be called from one goroutine.
type Loop struct {
	cfg      Config
	latest   map[forestall.GroupID]forestall.Decision // newest, recorded or not
	recorded map[forestall.GroupID]forestall.Decision
	refused  map[forestall.GroupID]refusal
	trials   map[forestall.OperationID]*trial        // of rollouts that run
	probed   map[forestall.ResourceID]scheduler.Seen // of this pass
	opSeq    int
	labelled time.Time
	advised  map[forestall.DecisionID]bool   // recommendations without an outcome; nil: not looked for yet
	calls    map[call]uint32                 // the last seconds, a bit each: that model said enough
	failed   map[forestall.ResourceID]string // since the last look at alarms, and why
	clock    time.Time                       // of this round, with its monotonic reading: leases go by that
}

// New returns the Loop for a new leadership.
func New(cfg Config) *Loop {
	return &Loop{
		cfg: cfg, latest: map[forestall.GroupID]forestall.Decision{}, recorded: map[forestall.GroupID]forestall.Decision{},
		refused: map[forestall.GroupID]refusal{}, trials: map[forestall.OperationID]*trial{},
		calls: map[call]uint32{}, failed: map[forestall.ResourceID]string{},
	}
}

// refusal spaces out proposals that the FSM refused: the planner and the FSM
// disagree then, which the log shows, and asking more often mends nothing.
type refusal struct {
	times int
	until time.Time
}

func (r refusal) again(now time.Time) refusal {
	r.times = min(r.times+1, 6)
	r.until = now.Add(time.Duration(1<<r.times) * 500 * time.Millisecond) // 1 s to 32 s
	return r
}

// Step runs one reconcile pass. Each stage reads the latest state, because the
// previous stage may have changed it. A failed proposal is recomputed in the next
// pass.
func (l *Loop) Step(ctx context.Context, now time.Time) {
	led := now.Sub(l.cfg.Since)
	l.clock, now = now, now.UTC()
	l.cfg.Agents.Assign(l.cfg.State())
	l.cfg.Seen.Tick(l.cfg.State(), now)
	view := l.assess(ctx, now)
	l.probed = view.Seen
	if led >= evidence.TTL/2 {
		l.plan(ctx, view, now)
	}
	l.fenceable(ctx, now)
	l.synchronize(ctx, now)
	l.clear(ctx, now)
	l.told(ctx)
	for _, op := range l.cfg.State().RunningOperations() {
		l.advance(ctx, op.ID, now)
	}
	l.cfg.Agents.Assign(l.cfg.State())                             // the routes of this round, now
	if second := now.Truncate(time.Second); second != l.labelled { // nobody waits for it
		l.labelled = second
		l.label(ctx, now)
		l.models(ctx, view, now)
	}
}

// Decision returns the latest decision for a group, whether or not it was committed.
func (l *Loop) Decision(g forestall.GroupID) (forestall.Decision, bool) {
	d, ok := l.latest[g]
	return d, ok
}

// assess commits changes of health, and returns what it saw. A new leader has heard
// nobody yet: View.Since keeps its ignorance from being taken for their silence.
func (l *Loop) assess(ctx context.Context, now time.Time) scheduler.View {
	s := l.cfg.State()
	view := l.cfg.Seen.View(s, now)
	// One request each: one refused change must not hold back the others.
	for _, c := range scheduler.Assess(s, view, now) {
		if err := l.Commit(ctx, c); err != nil {
			l.cfg.Log.Warn("change of health not committed", "reason", fmt.Sprintf("%T", c), "err", err)
		} else if t, changed := c.(fsm.Transition); changed && t.Health == forestall.Broken {
			if r, _ := s.Resource(t.Resource); r.Carries() { // of others nothing is foretold
				l.failed[t.Resource] = t.Reason
			}
		}
	}
	return view
}

// plan records what changed and starts what was decided by what assess saw.
func (l *Loop) plan(ctx context.Context, view scheduler.View, now time.Time) {
	s := l.cfg.State()
	for draft := range scheduler.Drafts(s, view, now) {
		d := draft.Decision
		l.latest[d.Group] = d
		prev, known := l.before(s, d.Group)
		if known && !scheduler.Changed(prev, d) && d.Operation == "" {
			prev.Waited++ // rule 11: written with the next that differs
			l.recorded[d.Group] = prev
			l.cfg.Seen.Looked(d.Group, prev.ID, prev.Waited)
			continue
		}
		if wait, refused := l.refused[d.Group]; refused && now.Before(wait.until) {
			continue
		}
		if d = draft.Sealed(); known && !scheduler.Changed(prev, d) && d.Operation == "" { // it has no canonical form
			continue
		}
		l.latest[d.Group] = d
		var commands []fsm.Command
		if stored, ok := s.Decision(prev.ID); known && ok && stored.Waited < prev.Waited {
			commands = append(commands, fsm.RecordDecision{Decision: prev})
		}
		commands = append(commands, fsm.RecordDecision{Decision: d})
		if d.Operation != "" {
			op := scheduler.Start(d, l.operationID(d), s)
			op.Step, op.StepSince = operation.FirstStep(op.Kind), now
			commands = append(commands, fsm.StartOperation{Operation: op})
		}
		if err := l.Commit(ctx, commands...); err != nil {
			l.refused[d.Group] = l.refused[d.Group].again(now)
			l.cfg.Log.Warn("decision not committed", "group", d.Group, "operation", d.Operation, "reason", d.Reason, "err", err)
			continue
		}
		delete(l.refused, d.Group)
		l.recorded[d.Group] = d
		l.advise(d)
		l.cfg.Listener.Decided(d)
		l.cfg.Log.Info("decided", "group", d.Group, "operation", d.Operation, "reason", d.Reason)
	}
}

// before is the decision about a group that was recorded last.
func (l *Loop) before(s fsm.State, g forestall.GroupID) (forestall.Decision, bool) {
	if d, known := l.recorded[g]; known {
		return d, true
	}
	if ds := s.DecisionsOf(g); len(ds) > 0 {
		return ds[0], true
	}
	return forestall.Decision{}, false
}

// operationID is unique across leaders: group, kind, term and a count, which goes on
// where a leader resumes its term after a stall.
func (l *Loop) operationID(d forestall.Decision) forestall.OperationID {
	for {
		l.opSeq++
		id := forestall.OperationID(fmt.Sprintf("%s-%s-%d-%d", d.Group, d.Operation, l.cfg.Term, l.opSeq))
		if _, taken := l.cfg.State().Operation(id); !taken {
			return id
		}
	}
}

// Commit proposes commands as one request on behalf of the leader. It is safe for
// concurrent use.
func (l *Loop) Commit(ctx context.Context, commands ...fsm.Command) error {
	actor := fsm.ActorLeader
	if len(commands) > 0 {
		if _, decides := commands[0].(fsm.RecordDecision); decides {
			actor = fsm.ActorPlanner
		}
	}
	res, err := l.cfg.Propose(ctx, fsm.Request{Actor: actor, Commands: commands})
	return errors.Join(err, res.Err)
}
