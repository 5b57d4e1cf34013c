package agentlink

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/statetest"
	"github.com/forestall/forestall/server/lease"
	"github.com/forestall/forestall/server/reconcile"
)

// BenchmarkPassAfterOneChange measures the reconcile pass that follows a change of one
// resource's health, with one group and two resources per node. It includes assignments.
func BenchmarkPassAfterOneChange(b *testing.B) {
	for _, n := range []int{100, 1000, 10000} {
		b.Run(fmt.Sprint("nodes=", n), func(b *testing.B) {
			f := newAssignedFleet(b, n)
			loop := f.loop(statetest.Noon.Add(-time.Minute))
			loop.Step(b.Context(), statetest.Noon.Add(-2*evidence.TTL)) // ends the wait for reports
			loop.Pass(b.Context(), statetest.Noon)
			for b.Loop() {
				b.StopTimer()
				if len(f.pass()) == 0 {
					b.Fatal("the previous pass sent no assignment")
				}
				f.flap()
				b.StartTimer()
				loop.Pass(b.Context(), statetest.Noon)
			}
		})
	}
}

// loop returns a leader of the fleet whose agents are connected but have not reported.
func (f *assignedFleet) loop(since time.Time) *reconcile.Loop {
	registry := prometheus.NewRegistry()
	for _, op := range f.state.RunningOperations() {
		f.commit(fsm.EndOperation{ID: op.ID, State: "succeeded"})
	}
	seen, err := evidence.NewStore(registry)
	if err != nil {
		f.tb.Fatal(err)
	}
	for id, s := range f.agents.sessions {
		s.deltas = true
		seen.Connected(id, true, statetest.Noon)
	}
	return reconcile.New(reconcile.Config{
		Since: since, State: func() fsm.State { return f.state }, Seen: seen, Leases: lease.New(4*time.Second, statetest.Noon),
		Agents: f.agents, Listener: noListener{}, Log: slog.New(slog.DiscardHandler),
		Propose: func(_ context.Context, r fsm.Request) (fsm.Result, error) {
			next, results, _ := f.state.Apply(f.state.Index()+1, fsm.Entry{At: statetest.Noon, Requests: []fsm.Request{r}})
			f.state = next
			return results[0], nil
		},
	})
}

func TestLargeFleetWaitsForLateReportsBeforePlanning(t *testing.T) {
	f := newAssignedFleet(t, 40)
	loop := f.loop(statetest.Noon.Add(-time.Hour))
	loop.Step(t.Context(), statetest.Noon)
	f.pass() // empties the agents' queues
	f.commit(fsm.Transition{Resource: "g0-1", Trigger: fsm.TriggerDegrade, Health: forestall.HealthDegraded, Reason: "test"})
	loop.Step(t.Context(), statetest.Noon.Add(time.Second))
	var planned []forestall.GroupID
	for _, id := range f.state.GroupIDs() {
		if _, ok := loop.Decision(id); ok {
			planned = append(planned, id)
		}
	}
	if len(planned) != 1 {
		t.Errorf("planned %v, want only the group with an unhealthy resource", planned)
	}
}

func TestNewLeaderOfALargeFleetWaitsForReportsBeforePlanning(t *testing.T) {
	f := newAssignedFleet(t, 40)
	loop := f.loop(statetest.Noon)
	for _, step := range []struct {
		after   time.Duration
		planned bool
	}{{0, false}, {evidence.TTL, false}, {2 * evidence.TTL, true}} {
		loop.Step(t.Context(), statetest.Noon.Add(step.after))
		if _, planned := loop.Decision("g0"); planned != step.planned {
			t.Errorf("after %s without reports: planned %t", step.after, planned)
		}
	}
}

func TestSlotUsageTracksNodeAndResourceChanges(t *testing.T) {
	f := newAssignedFleet(t, 4)
	before := f.state
	larger := fleetNode(2)
	larger.Slots, larger.Labels = 9, "role=db"
	f.join(6)
	f.join(10)
	f.commit(fsm.PutNode{Node: larger}, fsm.DeleteNode{ID: "n6"})
	var snapshot bytes.Buffer
	if err := f.state.Snapshot(&snapshot); err != nil {
		t.Fatal(err)
	}
	restored, err := fsm.Restore(&snapshot)
	got := fmt.Sprint(before.Occupancy("east"), f.state.Occupancy("east"), restored.Occupancy("east"))
	if want := "[{n0 4 2 } {n2 4 2 }] [{n0 4 2 } {n10 4 0 } {n2 9 2 role=db}] [{n0 4 2 } {n10 4 0 } {n2 9 2 role=db}]"; err != nil || got != want {
		t.Errorf("got %s (%v), want %s", got, err, want)
	}
}

type noListener struct{}

func (noListener) Decided(forestall.Decision) {}
func (noListener) Ended(forestall.Operation)  {}
func (noListener) Foretold(time.Duration)     {}

func TestLargeOutagePostponesThePlansOfServingGroupsForALimitedTime(t *testing.T) {
	for down, wait := range map[int]time.Duration{32: 0, 33: 30 * time.Second} {
		f := newAssignedFleet(t, 40, func(s *forestall.GroupSpec) { s.Driver = "process" })
		loop := f.loop(statetest.Noon.Add(-time.Hour))
		fail := func(id string) {
			r, _ := f.state.Resource(forestall.ResourceID(id))
			f.commit(fsm.Transition{Resource: r.ID, Trigger: fsm.TriggerFail, Health: forestall.HealthFailed, Hard: true, Observers: []forestall.NodeID{r.Node}, Reason: "test"})
		}
		for i := range down {
			fail(fmt.Sprintf("g%d-1", i))
		}
		fail("g39-2") // a standby
		for _, after := range []time.Duration{0, time.Second, 30 * time.Second} {
			loop.Step(t.Context(), statetest.Noon.Add(after))
			_, repaired := loop.Decision("g0")
			if _, planned := loop.Decision("g39"); !repaired || planned != (after >= wait) {
				t.Errorf("%d groups down for %s: planned one of them %t, and a serving one %t", down, after, repaired, planned)
			}
		}
	}
}
