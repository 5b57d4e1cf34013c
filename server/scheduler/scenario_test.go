package scheduler

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/fleet"
	"github.com/forestall/forestall/server/scheduler/internal/health"
	"github.com/forestall/forestall/server/scheduler/internal/policy"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

var update = flag.Bool("update", false, "rewrite the expected output in testdata")

// TestScenarios runs testdata/*.txt against the real state machine. A line that begins with >
// is the expected output of the lines before it. The commands are:
//
//	group ID key=value ...      apply a group (for the keys, see world.spec)
//	environment ID              add an environment with two nodes
//	carrier ID NODE             make resource ID active on NODE
//	see ID key=value ...        set the reports about a resource from now on
//	silent ID                   stop the reports about a resource
//	tick N                      run N seconds: assess, plan and start operations
//	leader                      switch to a new leader that has no evidence yet
//	done, fail [GROUP]          complete or roll back the running operations (of GROUP)
//	approve, cancel             approve or cancel the pending proposals
//	hold MODE SCOPE NAME, lift MODE SCOPE NAME, unstorm ENV
func TestScenarios(t *testing.T) {
	files, _ := filepath.Glob("testdata/*.txt")
	if len(files) == 0 {
		t.Fatal("no scenarios")
	}
	for _, f := range files {
		t.Run(strings.TrimSuffix(filepath.Base(f), ".txt"), func(t *testing.T) {
			want, err := os.ReadFile(f)
			if err != nil {
				t.Fatal(err)
			}
			got := newWorld(t).play(string(want))
			if *update {
				if err := os.WriteFile(f, []byte(got), 0o644); err != nil {
					t.Fatal(err)
				}
			}
			if diff := cmp.Diff(string(want), got); diff != "" && !*update {
				t.Errorf("scenario output differs (-want +got):\n%s", diff)
			}
		})
	}
}

// world holds a state machine, the leader's observations and a clock.
type world struct {
	t       testing.TB
	s       fsm.State
	v       situation.View
	now     time.Time
	index   uint64
	reports map[forestall.ResourceID]*report
	last    map[forestall.GroupID]forestall.Decision
	out     strings.Builder
	ops     int
}

// report holds the evidence about a resource, which is repeated every second until it is
// changed.
type report struct {
	score situation.Score
	seen  situation.Observation
	since time.Time // when the probes began to fail
}

func newWorld(t testing.TB) *world {
	w := &world{
		t: t, s: fsm.New(), now: fixture.Noon, reports: map[forestall.ResourceID]*report{}, last: map[forestall.GroupID]forestall.Decision{},
		v: situation.View{Scores: map[forestall.ResourceID]situation.Score{}, Seen: map[forestall.ResourceID]situation.Observation{}, Nodes: map[forestall.NodeID]situation.NodeObservation{}, Activation: map[forestall.Tier]time.Duration{}, Since: fixture.Noon.Add(-time.Hour)},
	}
	w.must(fsm.InitCluster{ID: "test", LeaseTTL: 4 * time.Second, Rules: fsm.Newest})
	for _, env := range []forestall.EnvironmentID{"east", "west"} {
		w.environment(env)
	}
	return w
}

// environment adds an environment with two nodes.
func (w *world) environment(env forestall.EnvironmentID) {
	w.must(fsm.PutEnvironment{Environment: forestall.Environment{ID: env, FailureDomain: []string{string(env)}, HourlyCost: 100}})
	for _, n := range []string{"1", "2"} {
		id := forestall.NodeID(string(env) + "-" + n)
		w.must(fsm.PutNode{Node: forestall.Node{ID: id, Environment: env, Address: "127.0.0.1", Slots: 4, InstanceID: string(id), JoinedAt: fixture.Noon}})
		w.v.Nodes[id] = situation.NodeObservation{Alive: true, Connected: true}
	}
}

// propose applies commands as one request.
func (w *world) propose(actor string, c ...fsm.Command) error {
	w.index++
	next, results, _ := w.s.Apply(w.index, fsm.Entry{At: w.now, Requests: []fsm.Request{{Actor: actor, Commands: c}}})
	w.s = next
	return results[0].Err
}

func (w *world) must(c ...fsm.Command) {
	w.t.Helper()
	if err := w.propose("leader", c...); err != nil {
		w.t.Fatalf("%T: %v\n%s", c[0], err, w.out.String())
	}
}

func (w *world) logf(format string, args ...any) {
	fmt.Fprintf(&w.out, "> %s "+format+"\n", append([]any{w.now.Format(time.TimeOnly)}, args...)...)
}

func (w *world) play(script string) string {
	for line := range strings.Lines(script) {
		if strings.HasPrefix(line, ">") {
			continue
		}
		w.out.WriteString(line)
		if f := strings.Fields(line); len(f) > 0 && !strings.HasPrefix(line, "#") {
			w.step(f[0], f[1:])
		}
	}
	return w.out.String()
}

func (w *world) step(verb string, args []string) {
	switch verb {
	case "group":
		w.must(fsm.PutGroup{Spec: w.spec(args[0], args[1:])})
	case "environment":
		w.environment(forestall.EnvironmentID(args[0]))
	case "carrier":
		w.addActive(forestall.ResourceID(args[0]), forestall.NodeID(args[1]))
	case "see":
		w.see(forestall.ResourceID(args[0]), args[1:])
	case "silent":
		delete(w.reports, forestall.ResourceID(args[0]))
	case "node":
		w.v.Nodes[forestall.NodeID(args[0])] = situation.NodeObservation{Alive: args[1] == "up", Connected: args[1] == "up"}
	case "activation":
		w.v.Activation[forestall.Tier(args[0])] = w.duration(args[1])
	case "tick":
		n, err := strconv.Atoi(args[0])
		if err != nil {
			w.t.Fatal(err)
		}
		for range n {
			w.tick()
		}
	case "leader":
		w.v.Since = w.now
		clear(w.v.Scores)
		clear(w.v.Seen)
	case "later": // advance the clock without running the planner
		w.now = w.now.Add(w.duration(args[0]))
	case "done", "fail", "approve", "cancel":
		w.operate(verb, forestall.GroupID(strings.Join(args, "")))
	case "hold":
		w.must(fsm.SetHold{Hold: forestall.Hold{Mode: forestall.Mode(args[0]), Scope: forestall.ScopeKind(args[1]), Name: strings.Join(args[2:], ""), Reason: "as told", Actor: "ann", Since: w.now}})
	case "lift":
		w.must(fsm.LiftHold{Mode: forestall.Mode(args[0]), Scope: forestall.ScopeKind(args[1]), Name: strings.Join(args[2:], ""), Actor: "ann"})
	case "unstorm":
		w.must(fsm.ClearStorm{Environment: forestall.EnvironmentID(args[0]), Actor: "ann", Reason: "looked"})
	default:
		w.t.Fatalf("unknown command %q", verb)
	}
}

func (w *world) duration(s string) time.Duration {
	d, err := forestall.ParseDuration(s)
	if err != nil {
		w.t.Fatal(err)
	}
	return d.D()
}

func (w *world) number(s string) int {
	n, err := strconv.Atoi(s)
	if err != nil {
		w.t.Fatal(err)
	}
	return n
}

// spec returns a group with home east, autonomy auto and short timers.
func (w *world) spec(id string, args []string) forestall.GroupSpec {
	none := forestall.Duration(0)
	s := forestall.GroupSpec{
		Schema: forestall.SchemaGroup, ID: forestall.GroupID(id), Kind: forestall.Service, Driver: "process", Process: &forestall.ProcessSpec{Command: []string{"serve", "${address}"}}, WriterPolicy: forestall.Multi, Home: "east",
		Policy: forestall.Policy{
			Autonomy: forestall.Auto, HoldDown: forestall.Duration(10 * time.Second), CoolDown: forestall.Duration(5 * time.Minute),
			MinKeep: forestall.Duration(time.Minute), DrillAge: &none,
		},
	}
	p := &s.Policy
	for _, a := range args {
		k, v, _ := strings.Cut(a, "=")
		switch k {
		case "autonomy":
			p.Autonomy = forestall.Autonomy(v)
		case "prediction":
			p.Prediction = v
		case "standby": // ENV[:SCORE|always[:COUNT[:TIER]]]
			f := append(strings.Split(v, ":"), "", "", "")
			r := forestall.StandbyRule{Environment: forestall.EnvironmentID(f[0]), Tier: forestall.Tier(f[3])}
			if r.When.Always = f[1] == "always"; !r.When.Always && f[1] != "" {
				r.When.Score = w.number(f[1])
			}
			if f[2] != "" {
				r.Count = w.number(f[2])
			}
			s.Standbys = append(s.Standbys, r)
		case "cooldown":
			p.CoolDown = forestall.Duration(w.duration(v))
		case "failure":
			p.OnFailure.Action = v
		case "restarts":
			p.OnFailure.Restarts = w.number(v)
		case "spend":
			p.SpendLimit = forestall.Money(w.number(v))
		case "drill":
			d := forestall.Duration(w.duration(v))
			p.DrillAge = &d
		case "failback":
			p.Failback = forestall.FailbackPolicy{Mode: v, Soak: forestall.Duration(time.Minute)}
		case "window":
			from, to, _ := strings.Cut(v, "-")
			p.Windows = append(p.Windows, forestall.Window{Start: from, End: to})
		case "maintenance":
			from, to, _ := strings.Cut(v, "-")
			p.Maintenance = append(p.Maintenance, forestall.Window{Start: from, End: to})
		case "depends":
			for on := range strings.SplitSeq(v, ",") {
				s.DependsOn = append(s.DependsOn, forestall.GroupID(on))
			}
		case "writer":
			s.WriterPolicy = forestall.WriterPolicy(v)
		case "instances":
			s.Instances = w.number(v)
		case "allow": // KIND:AUTONOMY
			kind, level, _ := strings.Cut(v, ":")
			if p.AutonomyFor == nil {
				p.AutonomyFor = map[forestall.OperationKind]forestall.Autonomy{}
			}
			p.AutonomyFor[forestall.OperationKind(kind)] = forestall.Autonomy(level)
		default:
			w.t.Fatalf("unknown key %q", k)
		}
	}
	return s
}

// addActive places a resource and activates it, as a first placement would.
func (w *world) addActive(id forestall.ResourceID, node forestall.NodeID) {
	group := forestall.GroupID(id[:strings.LastIndex(string(id), "-")])
	op := forestall.Operation{ID: forestall.OperationID("first-" + string(id)), Kind: forestall.PreProvision, Group: group, State: forestall.Running, Step: "place", RequestedBy: "ann"}
	w.must(fsm.StartOperation{Operation: op})
	op.Destination, op.Node, op.Tier = id, node, forestall.Hot
	w.provision(op)
	w.serve(op, id)
	w.must(fsm.EndOperation{ID: op.ID, State: forestall.Succeeded})
	w.see(id, nil)
}

func (w *world) see(id forestall.ResourceID, args []string) {
	s := w.reports[id]
	if s == nil {
		s = &report{score: situation.Score{Signals: 2, Model: "told/1", Confident: 1000}, seen: situation.Observation{Running: "yes", Ready: true, PassingFrom: []forestall.NodeID{"east-1", "west-1"}}}
		w.reports[id] = s
	}
	for _, a := range args {
		k, v, _ := strings.Cut(a, "=")
		switch k {
		case "score":
			s.score.Permille = w.number(v) * 10
		case "cause":
			s.score.Cause = forestall.CauseClass(v)
		case "why":
			s.score.Why = strings.ReplaceAll(v, "_", " ")
		case "signals":
			s.score.Signals = w.number(v)
		case "running":
			s.seen.Running = v
		case "ready":
			s.seen.Ready = v == "yes"
		case "median":
			s.score.LowerMS, s.score.MedianMS = w.duration(v).Milliseconds()*3/4, w.duration(v).Milliseconds()
		case "limit":
			s.score.WorkloadLimit = v == "workload"
		case "long":
			s.score.LongHorizon = forestall.Duration(w.duration(v))
		case "failing":
			s.seen.FailingFrom, s.seen.PassingFrom, s.since = nil, []forestall.NodeID{"east-1", "west-1"}, w.now
			if v != "" {
				for n := range strings.SplitSeq(v, ",") {
					s.seen.FailingFrom = append(s.seen.FailingFrom, forestall.NodeID(n))
				}
				s.seen.PassingFrom = nil
			}
		default:
			w.t.Fatalf("unknown key %q", k)
		}
	}
}

// tick is one second of a leader's loop.
func (w *world) tick() {
	w.now = w.now.Add(time.Second)
	for id, s := range w.reports {
		sc, seen := s.score, s.seen
		sc.Recent = append([]int{s.score.Permille}, w.v.Scores[id].Recent...)
		sc.Recent, sc.At = sc.Recent[:min(32, len(sc.Recent))], w.now
		seen.At, seen.FailingSince = w.now, s.since
		if seen.Ready {
			seen.ReadyAt = w.now
		}
		w.v.Scores[id], w.v.Seen[id] = sc, seen
	}
	for _, c := range health.Assess(w.s, w.v, w.now) {
		switch c := c.(type) {
		case fsm.Transition:
			w.logf("%s %s %s%s: %s", c.Resource, c.Trigger, c.Health, c.Phase, c.Reason)
		case fsm.LatchStorm:
			w.logf("storm mode in %s: %s", c.Storm.Environment, c.Storm.Reason)
		case fsm.ClearStorm:
			w.logf("storm mode in %s ends: %s", c.Environment, c.Reason)
		case fsm.EndOperation:
			w.logf("%s: %s", c.ID, c.Error)
		}
		if err := w.propose("leader", c); err != nil {
			w.t.Errorf("assess: %v\n%s", err, w.out.String())
		}
	}
	for _, d := range fleet.Plan(w.s, w.v, w.now) {
		if prev, ok := w.last[d.Group]; !ok || policy.Changed(prev, d) {
			if _, same, err := policy.Rerun(d); err != nil || !same {
				w.t.Errorf("decision %s is not reproducible: %v", d.ID, err)
			}
			w.logf("%s %s: %s", d.Group, d.Class, d.Reason)
			w.must(fsm.RecordDecision{Decision: d})
		}
		w.last[d.Group] = d
		if d.Operation == "" {
			continue
		}
		w.ops++
		op := policy.Start(d, forestall.OperationID(fmt.Sprintf("op-%d", w.ops)), w.s)
		op.Step = "begin"
		if err := w.propose(fsm.ActorPlanner, fsm.StartOperation{Operation: op}); err != nil {
			w.t.Errorf("the state machine rejected a planned operation: %v\n%s", err, w.out.String())
		}
		w.logf("%s %s %s", op.ID, op.Kind, op.State)
	}
}

// operate applies verb to the unfinished operations, or only to those of one group if it is
// given.
func (w *world) operate(verb string, of forestall.GroupID) {
	for _, op := range w.s.RunningOperations() {
		if of != "" && op.Group != of {
			continue
		}
		verb := verb
		src, _ := w.s.Resource(op.Source)
		dst, placed := w.s.Resource(op.Destination)
		if verb == "done" && op.State == forestall.Running && placed && op.Kind != forestall.Deprovision && (dst.Health != forestall.Healthy || op.Kind != forestall.Failover && src.Health == forestall.HealthFailed) {
			verb = "fail" // the real operation would fail too
		}
		switch {
		case verb == "approve" && op.State == forestall.AwaitingApproval:
			w.must(fsm.ApproveOperation{ID: op.ID, Actor: "ann", Reason: "agreed"})
		case verb == "cancel" && op.State == forestall.AwaitingApproval:
			w.must(fsm.EndOperation{ID: op.ID, State: forestall.Cancelled, Error: "cancelled by ann"})
		case verb == "fail" && op.State == forestall.Running:
			w.must(fsm.AdvanceOperation{ID: op.ID, From: op.Step, To: "undo", Undo: true})
			w.must(fsm.EndOperation{ID: op.ID, State: forestall.Undone, Error: "as told"})
		case verb == "done" && op.State == forestall.Running:
			w.carryOut(op)
		}
	}
}

func (w *world) carryOut(op forestall.Operation) {
	end := fsm.EndOperation{ID: op.ID, State: forestall.Succeeded, Moved: true}
	w.now = w.now.Add(time.Second)
	g, _ := w.s.Group(op.Group)
	order := func(r forestall.ResourceID, trigger fsm.Trigger, role forestall.Role, phase forestall.Phase) fsm.Transition {
		g, _ := w.s.Group(op.Group)
		return fsm.Transition{Resource: r, Trigger: trigger, Role: role, Phase: phase, Operation: op.ID, Epoch: g.Epoch, Proof: fsm.ProofMulti}
	}
	switch op.Kind {
	case forestall.PreProvision:
		w.provision(op)
		if len(g.Route.Endpoints) == 0 {
			w.serve(op, op.Destination)
		}
		end.Moved = false
		w.see(op.Destination, nil)
	case forestall.Switchover, forestall.Failback:
		w.serve(op, op.Destination)
		w.must(order(op.Source, fsm.TriggerDrain, "", forestall.Draining))
		w.must(order(op.Source, fsm.TriggerFence, "", forestall.Fencing))
		w.must(order(op.Source, fsm.TriggerQuarantine, forestall.RoleNone, forestall.Quarantine))
	case forestall.Failover:
		w.must(order(op.Source, fsm.TriggerFenceFailed, "", forestall.Fencing))
		w.must(order(op.Source, fsm.TriggerQuarantine, forestall.RoleNone, forestall.Quarantine))
		w.serve(op, op.Destination)
	case forestall.Drill:
		end.Moved, end.Drilled = false, true
	case forestall.Restart:
		t := order(op.Source, fsm.TriggerRecover, "", "")
		t.Health = forestall.Healthy
		w.must(t)
		w.reports[op.Source].seen.Running = "yes"
		end.Moved = false
	case forestall.Deprovision:
		w.must(order(op.Destination, fsm.TriggerRetire, forestall.RoleNone, forestall.Retiring))
		w.must(fsm.RemoveResource{Resource: op.Destination, Operation: op.ID})
		delete(w.reports, op.Destination)
		end.Moved = false
	}
	w.must(end)
	w.logf("%s done", op.ID)
}

func (w *world) provision(op forestall.Operation) {
	g, _ := w.s.Group(op.Group)
	w.must(fsm.AddResource{Claim: op.ID, Resource: forestall.Resource{ID: op.Destination, Group: op.Group, Node: op.Node, Tier: op.Tier}})
	w.must(fsm.Transition{
		Resource: op.Destination, Trigger: fsm.TriggerReady, Role: forestall.RoleStandby, Health: forestall.Healthy, Phase: forestall.Steady,
		Tier: op.Tier, Address: "127.0.0.1:1", ReadyAt: w.now, Operation: op.ID, Epoch: g.Epoch,
	})
}

// serve activates a standby under the next epoch and sends all traffic to it.
func (w *world) serve(op forestall.Operation, id forestall.ResourceID) {
	g, _ := w.s.Group(op.Group)
	epoch := g.Epoch + 1
	proof, role := fsm.ProofMulti, forestall.RoleServing
	if g.Spec.WriterPolicy == forestall.Single {
		proof, role = fsm.ProofGone, forestall.RoleWriter
	}
	w.must(fsm.CommitEpoch{Operation: op.ID, Epoch: epoch, Proof: proof})
	w.must(fsm.Transition{Resource: id, Trigger: fsm.TriggerActivate, Phase: forestall.Activating, Operation: op.ID, Epoch: epoch, Proof: proof, ReadyAt: w.now})
	w.must(fsm.Transition{Resource: id, Trigger: fsm.TriggerActivate, Role: role, Health: forestall.Healthy, Phase: forestall.Steady, Operation: op.ID, Epoch: epoch, Proof: proof})
	all := slices.Clone(g.Route.Endpoints)
	if op.Kind != forestall.PreProvision {
		all = nil
	}
	route := forestall.Route{Group: op.Group, Version: g.Route.Version + 1, Epoch: epoch, Endpoints: append(all, forestall.Endpoint{Resource: id, Address: "127.0.0.1:1", Weight: 100})}
	w.must(fsm.PutRoute{Route: route, Operation: op.ID})
}
