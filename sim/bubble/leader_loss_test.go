package bubble

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// leaderLosses makes the leader fail once at each step of each kind of operation, just after
// the step is committed. It does so again after an agent has executed the step's task, before
// the agent reports the result.
type leaderLosses struct {
	c   *Cluster
	how loss

	mu     sync.Mutex // guards the fields below
	at     map[string]bool
	healed chan struct{} // closed when the last lost leader is back
}

// loss is the way in which a leader is lost.
type loss string

// A leader can lose its whole network, its process, or only its links to the other servers. In
// the last case it can acknowledge an agent's task result that the next leader never receives,
// so that case is injected only after a task.
const (
	cutOff    loss = "cut off"
	crashed   loss = "crashed"
	fromPeers loss = "cut off from its peers"
)

func injectLeaderLosses(c *Cluster, how loss) *leaderLosses {
	l := &leaderLosses{c: c, how: how, at: map[string]bool{}, healed: make(chan struct{})}
	close(l.healed)
	c.OnEvent(l.onEvent)
	c.OnTask(l.onTask)
	return l
}

// onEvent makes the leader fail when it applies a step of an operation. It runs on the
// goroutine that applies the Raft log, so the leader sends nothing after that step.
func (l *leaderLosses) onEvent(s *Server, e forestall.Event) {
	if l.how == fromPeers || s != l.c.Leader() || !strings.HasPrefix(e.Type, "operation.") {
		return
	}
	if op, ok := s.State().Operation(e.Op); ok && !op.State.Final() {
		l.lose(s, string(op.Kind)+" "+op.Step)
	}
}

// onTask makes the leader fail when an agent has executed a task. It runs on the agent's task
// goroutine.
func (l *leaderLosses) onTask(task forestall.TaskID) {
	id, step, _ := strings.Cut(string(task), ".")
	if strings.HasPrefix(step, string(forestall.VerbWithhold)) { // the step name includes a resource and an epoch
		step = string(forestall.VerbWithhold)
	}
	s := l.c.Leader()
	if op, ok := l.c.State().Operation(forestall.OperationID(id)); ok && s != nil {
		l.lose(s, string(op.Kind)+" "+step+" done")
	}
}

// lose makes leader s fail at the named step, unless a leader has already failed there or the
// previously failed one has not recovered yet.
func (l *leaderLosses) lose(s *Server, at string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.at[at] || !l.recovered() {
		return
	}
	l.at[at] = true
	l.healed = make(chan struct{})
	switch l.how {
	case cutOff, crashed:
		l.c.Net.Isolate(string(s.ID))
	case fromPeers:
		for _, other := range l.c.Servers {
			if other != s {
				l.c.Net.Cut(string(s.ID), string(other.ID))
				l.c.Net.Cut(string(other.ID), string(s.ID))
			}
		}
	}
	if l.how == crashed {
		s.end()
	}
	go l.restore(s, l.healed)
}

// recovered reports whether the last lost leader is back. The caller holds l.mu.
func (l *leaderLosses) recovered() bool {
	select {
	case <-l.healed:
		return true
	default:
		return false
	}
}

// points returns the operation steps at which a leader was made to fail.
func (l *leaderLosses) points() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Sorted(maps.Keys(l.at))
}

// restore brings a lost server back shortly after another has become the leader.
func (l *leaderLosses) restore(lost *Server, healed chan struct{}) {
	defer close(healed)
	term := lost.term.Load()
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(50 * time.Millisecond) {
		if now := l.c.Leader(); now != nil && now != lost && now.term.Load() > term {
			break
		}
		if time.Now().After(end) {
			l.c.Fault("no leader 30 s after %s was lost", lost.ID)
			break
		}
	}
	time.Sleep(2 * time.Second)
	if l.how == crashed {
		if err := lost.Stop(); err != nil {
			l.c.Fault("%s ended with %v", lost.ID, err)
		}
	}
	l.c.Net.Rejoin(string(lost.ID))
	if l.how == crashed {
		lost.Start()
	}
}

// settle waits until all servers are back and have the same state. A running operation can
// lose a leader at each of its steps, so the time limits apply to each loss.
func (l *leaderLosses) settle() {
	l.c.t.Helper()
	for seen := -1; seen != len(l.points()); {
		seen = len(l.points())
		l.c.Until(2*time.Minute, "the lost leader to be back", func() bool {
			l.mu.Lock()
			defer l.mu.Unlock()
			return l.recovered()
		})
		l.c.Until(30*time.Second, "all to be connected and to agree", func() bool {
			return seen != len(l.points()) || l.c.Connected() == 4 && l.c.Agreed()
		})
	}
}

// run starts a manual operation, retrying with the same request ID until it gets a response.
// It waits for the operation to end and checks the invariants.
func (l *leaderLosses) run(q *forestallpb.StartOperationRequest) forestall.Operation {
	l.c.t.Helper()
	l.settle()
	q.Reason, q.RequestId = "the test", fmt.Sprintf("ask-%d", time.Now().UnixNano())
	var id forestall.OperationID
	l.retry("a response to the request for a "+q.GetKind(), func() error {
		a, err := Try(l.c, l.c.API.StartOperation, q)
		id = forestall.OperationID(a.GetOperation().GetId())
		return err
	})
	var op forestall.Operation
	l.c.Until(2*time.Minute, "the end of "+string(id), func() bool {
		op, _ = l.c.State().Operation(id)
		return op.State.Final()
	})
	l.settle()
	l.check(op)
	return op
}

// check verifies the invariants that hold after every operation, whatever its result.
func (l *leaderLosses) check(op forestall.Operation) {
	l.c.t.Helper()
	did := map[forestall.TaskID]int{}
	for _, a := range l.c.Agents {
		for _, call := range a.Driver.Calls() {
			if did[call.Task]++; did[call.Task] > 1 {
				l.c.t.Fatalf("%s was done %d times%s", call.Task, did[call.Task], l.c.describe())
			}
		}
	}
	g := l.c.Group(op.Group)
	if g.Operation != "" {
		l.c.t.Fatalf("%s ended and still has the group", op.ID)
	}
	for _, r := range l.c.State().ResourcesOf(op.Group) {
		if r.Claim != "" {
			l.c.t.Fatalf("%s ended and still claims %s", op.ID, r.ID)
		}
	}
	with := weightedEndpoints(g.Route)
	if len(with) != 1 {
		l.c.t.Fatalf("%v carry weight after %s%s", with, op.ID, l.c.describe())
	}
	r, _ := l.c.State().Resource(with[0])
	if !r.IsActive() || !l.c.On(r.Node).Driver.Serving(r.ID) && op.Kind != forestall.Restart {
		l.c.t.Fatalf("%s has the weight and does not serve%s", r.ID, l.c.describe())
	}
	for _, a := range l.c.Agents {
		l.c.Until(5*time.Second, "the route of "+string(a.Node), func() bool { return a.Sink.Route(op.Group).Version == g.Route.Version })
	}
}

// mustSucceed runs an operation and fails the test unless it succeeds.
func (l *leaderLosses) mustSucceed(q *forestallpb.StartOperationRequest) forestall.Operation {
	l.c.t.Helper()
	op := l.run(q)
	if op.State != forestall.Succeeded {
		l.c.t.Fatalf("%s: %s at %s: %s%s", op.ID, op.State, op.Step, op.Error, l.c.describe())
	}
	return op
}

// allLossPoints returns every step of every kind of operation at which a leader can be lost.
func allLossPoints(how loss) []string {
	var all []string
	for kind, steps := range map[forestall.OperationKind][]string{
		forestall.PreProvision: {"place", "provision", "provision done", "prove", "activate", "activate done"},
		forestall.Switchover:   {"check", "activate", "activate done", "canary", "ramp-50", "ramp-100", "drain", "drain done", "commit", "undo"},
		forestall.Failback:     {"check", "activate", "activate done", "canary", "ramp-50", "ramp-100", "drain", "drain done", "commit"},
		forestall.Failover:     {"fence", "activate", "activate done"},
		forestall.Restart:      {"restart", "restart done", "activate-1", "activate-1 done", "verify"},
		forestall.Deprovision: {
			"deprovision", "deprovision done",
			"drain-1", "drain-1 done", "fence-2", "fence-2 done", "deprovision-3", "deprovision-3 done", // when a group is deleted
		},
		forestall.Drill:    {"drill", "drill done"},
		forestall.Redirect: {"redirect"},
	} {
		for _, step := range steps {
			if how != fromPeers || strings.HasSuffix(step, " done") {
				all = append(all, string(kind)+" "+step)
			}
		}
	}
	slices.Sort(all)
	return all
}

func TestOperationsSurviveLeaderLossAtEveryStep(t *testing.T) {
	for _, how := range []loss{cutOff, crashed, fromPeers} {
		t.Run(string(how), func(t *testing.T) {
			if testing.Short() && how == cutOff {
				t.Skip("the crash is at the same steps, and more")
			}
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := Up(t, Config{})
				l := injectLeaderLosses(c, how)
				runAllOperations(l)
				if diff := cmp.Diff(allLossPoints(how), l.points()); diff != "" {
					t.Errorf("leaders were lost at other steps:\n%s", diff)
				}
			})
		})
	}
}

// runAllOperations repeats operations of all kinds until a leader was lost at each step. That
// takes several rounds, because an operation passes further steps before the lost leader is
// back.
func runAllOperations(l *leaderLosses) {
	c := l.c
	c.t.Helper()
	carrier := placed(c, withManualRestarts(manualSpec("shop")))
	l.settle()
	ask := func(kind forestall.OperationKind) *forestallpb.StartOperationRequest {
		return &forestallpb.StartOperationRequest{Group: "shop", Kind: string(kind)}
	}
	away := func(id forestall.ResourceID) {
		q := ask(forestall.Deprovision)
		q.Destination = string(id)
		l.mustSucceed(q)
	}
	standby := func(env string) forestall.ResourceID {
		q := ask(forestall.PreProvision)
		q.Environment = env
		return l.mustSucceed(q).Destination
	}
	for round := 0; ; round++ {
		if len(l.points()) >= len(allLossPoints(l.how)) {
			return
		}
		if round == 8 {
			c.t.Fatalf("leaders were lost at these steps only: %v", l.points())
		}
		createAndDeleteGroup(l, round)
		next := standby("west")
		l.mustSucceed(ask(forestall.Drill))
		q := ask(forestall.Redirect)
		q.Weights = map[string]int32{string(carrier): 100}
		l.mustSucceed(q)
		if op := cancelled(l, ask(forestall.Switchover)); op.State != forestall.Undone {
			c.t.Fatalf("cancelled: %s %s", op.State, op.Error)
		}
		l.mustSucceed(ask(forestall.Switchover))
		away(carrier)
		carrier = next

		next = standby("east")
		l.mustSucceed(ask(forestall.Failback))
		away(carrier)
		carrier = next

		kill(c, carrier)
		l.mustSucceed(ask(forestall.Restart))
		c.Until(30*time.Second, "the resource to be healthy again", func() bool { r, _ := c.State().Resource(carrier); return r.Health == forestall.Healthy })
		next = standby("west")
		kill(c, carrier)
		l.mustSucceed(ask(forestall.Failover))
		away(carrier)
		carrier = next
		// Move back to the home environment with a switchover, since failback was tested above.
		next = standby("east")
		l.mustSucceed(ask(forestall.Switchover))
		away(carrier)
		carrier = next
	}
}

// createAndDeleteGroup covers the steps with which the planner provisions and activates a
// group's first resource, and those of its deletion.
func createAndDeleteGroup(l *leaderLosses, round int) {
	c := l.c
	c.t.Helper()
	s := manualSpec(forestall.GroupID(fmt.Sprintf("other-%d", round)))
	s.Listen.Address = "127.0.0.1:9090"
	l.retry("the group "+string(s.ID), func() error {
		m, err := convert.Message(s, &forestallpb.GroupSpec{})
		if err == nil {
			_, err = Try(c, c.API.ApplyGroup, &forestallpb.ApplyGroupRequest{Spec: m})
		}
		return err
	})
	op := ended(c, s.ID, forestall.PreProvision, time.Minute)
	l.settle()
	l.check(op)
	l.retry("the end of "+string(s.ID), func() error {
		_, err := Try(c, c.API.DeleteGroup, &forestallpb.DeleteGroupRequest{
			Id: string(s.ID), RequestId: "delete-" + string(s.ID), Disposition: forestallpb.Disposition_DISPOSITION_STOP,
		})
		return err
	})
	c.Until(2*time.Minute, string(s.ID)+" to be gone", func() bool { _, there := c.State().Group(s.ID); return !there })
	l.settle()
	for _, a := range c.Agents {
		if a.Driver.Serving(op.Destination) {
			c.t.Fatalf("%s still serves%s", op.Destination, c.describe())
		}
	}
}

// retry calls try until it succeeds.
func (l *leaderLosses) retry(what string, try func() error) {
	l.c.t.Helper()
	l.c.Until(time.Minute, what, func() bool {
		err := try()
		if err != nil {
			l.c.log.add("again: " + err.Error())
		}
		return err == nil
	})
}

// kill kills a resource's processes and waits until it is marked as failed.
func kill(c *Cluster, id forestall.ResourceID) {
	c.t.Helper()
	r, _ := c.State().Resource(id)
	c.On(r.Node).Driver.Kill(id)
	c.Until(20*time.Second, string(id)+" to be known as failed", func() bool {
		r, _ := c.State().Resource(id)
		return r.Health == forestall.HealthFailed
	})
}

// cancelled starts a move and cancels it at its first ramp step.
func cancelled(l *leaderLosses, q *forestallpb.StartOperationRequest) forestall.Operation {
	l.c.t.Helper()
	ctx, cancel := context.WithCancel(l.c.t.Context())
	asked := make(chan struct{})
	go func() {
		defer close(asked)
		for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
			op, ok := l.c.State().Operation(l.c.Group("shop").Operation)
			if !ok || !strings.HasPrefix(op.Step, "ramp-") {
				continue
			}
			if err := cancelOnce(ctx, l.c, op.ID); err == nil {
				return
			}
		}
	}()
	op := l.run(q)
	cancel()
	<-asked
	return op
}

func TestPredictiveMoveSurvivesLeaderCrashes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := Up(t, Config{})
		first := placed(c, spec("shop"))
		l := injectLeaderLosses(c, crashed)
		c.Slow(first, func(age time.Duration) time.Duration { return creep(age / 3) })
		op := ended(c, "shop", forestall.Switchover, 5*time.Minute)
		if op.State != forestall.Succeeded || op.Source != first {
			t.Fatalf("%s: %s %s%s", op.ID, op.State, op.Error, c.describe())
		}
		l.settle()
		l.check(op)
		for _, o := range c.State().OperationsOf("shop") {
			if o.Kind == forestall.Switchover && o.ID != op.ID {
				t.Errorf("a second move was begun: %s", o.ID)
			}
		}
		if n := len(l.points()); n < 4 {
			t.Errorf("only %d leaders were lost: %v", n, l.points())
		}
	})
}

// cancelOnce uses a short timeout, because the server that it calls may be lost.
func cancelOnce(ctx context.Context, c *Cluster, id forestall.OperationID) error {
	ctx, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
	defer cancel()
	_, err := c.API.CancelOperation(ctx, &forestallpb.CancelOperationRequest{Id: string(id), Reason: "the test"})
	if err != nil {
		c.log.add("cancel again: " + err.Error())
	}
	return err
}
