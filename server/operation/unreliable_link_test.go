package operation

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

func TestOnlyEarlyMigrationsOffAnUnreliableLinkAreImpatient(t *testing.T) {
	for _, c := range []struct {
		class string
		cause facts.Culprit
		want  []bool
	}{
		{fsm.ClassImpaired, facts.ByLink, []bool{true, true, false}},
		{fsm.ClassImpaired, facts.ByInstance, []bool{false, false, false}},
		{"predicted", facts.ByLink, []bool{false, false, false}},
	} {
		h := newHypervisors(t, "vm")
		h.presence["w1"] = forestall.VMAbsent
		seen := Observation{Evidence: &facts.Observation{Service: facts.Service{Since: h.now.Add(-time.Minute), Cause: c.cause}}}
		h.must(fsm.RecordDecision{Decision: forestall.Decision{ID: "d", Group: "vm", Class: c.class, At: h.now}})
		var got []bool
		for attempt := range c.want {
			id := forestall.OperationID(fmt.Sprint("migrate-", attempt))
			h.must(fsm.StartOperation{Operation: forestall.Operation{
				ID: id, Group: "vm", Kind: forestall.Migrate, State: forestall.Running, Step: "check",
				RequestedBy: fsm.ActorPlanner, Decision: "d", Source: "vm", SourceNode: "e1", Node: "w1",
			}}, fsm.AdvanceOperation{ID: id, From: "check", To: "migrate"})
			seen.At = h.now
			v := View{Since: h.now, Seen: map[forestall.ResourceID]Observation{"vm": seen}, Connected: map[forestall.NodeID]bool{"e1": true}}
			got = append(got, Next(h.s, id, v, h.now).Tasks[0].VM.Impatient)
			h.drive(id)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s, %s: got %v", c.class, c.cause, got)
		}
	}
}

func TestUrgentRepairFailsOverIfItsSourceCannotStopCleanly(t *testing.T) {
	for name, c := range map[string]struct {
		world func(*testing.T) *world
		down  bool
		want  forestall.ResourceID
	}{
		"most requests fail": {synchronous, true, "shop-2"},
		"few requests fail":  {synchronous, false, "shop-1"},
		"asynchronous":       {func(t *testing.T) *world { return database(t) }, true, "shop-1"},
	} {
		t.Run(name, func(t *testing.T) {
			w := c.world(t)
			spec := w.group().Spec
			spec.Policy.AutonomyFor = map[forestall.OperationKind]forestall.Autonomy{forestall.Failover: forestall.Auto}
			w.setSpec(spec)
			w.must(fsm.RecordDecision{Decision: forestall.Decision{ID: "d", Group: shop, Class: fsm.ClassImpaired, At: w.now}})
			if err := w.start(forestall.Switchover, fsm.ActorPlanner, func(op *forestall.Operation) {
				op.Source, op.Destination, op.Decision = "shop-1", "shop-2", "d"
			}); err != nil {
				t.Fatal(err)
			}
			w.agents["e1"].bad[forestall.VerbFence] = "cannot log in to the destination"
			for op := w.newest(); op.State == forestall.Running && op.Kind == forestall.Switchover; op = w.newest() {
				w.now = w.now.Add(round)
				w.work("e1")
				w.work("w1")
				w.collectReports()
				seen := w.v.Seen["shop-1"]
				seen.Evidence = &facts.Observation{Running: "yes", At: w.now, Service: facts.Service{Down: c.down, DueSince: w.began}}
				w.v.Seen["shop-1"] = seen
				w.advance(op.ID)
			}
			clear(w.agents["e1"].bad)
			if w.runUntilIdle(time.Minute); w.primary() != c.want {
				t.Errorf("the primary is %q: %+v", w.primary(), w.newest())
			}
		})
	}
}

func TestWaitForAFenceNamesTheLackOfASuccessor(t *testing.T) {
	w := database(t)
	w.must(fsm.Transition{Resource: "shop-1", Trigger: fsm.TriggerFail, Hard: true, Reason: "it exited"})
	w.move(forestall.Failover, fsm.ActorPlanner)
	w.collectReports()
	w.must(Next(w.s, w.newest().ID, w.v, w.now).Commands...)
	w.now = w.now.Add(2 * freshFor)
	w.v.LeaseIdle = 0
	if step := Next(w.s, w.newest().ID, w.v, w.now); !strings.HasPrefix(step.Waiting, "no standby can be promoted") || len(step.Tasks) == 0 {
		t.Errorf("%s: %+v", w.newest().Step, step)
	}
}
