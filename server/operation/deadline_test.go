package operation

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

func TestDefaultMoveEndsBeforeThePredictedFailure(t *testing.T) {
	for _, lead := range []time.Duration{12 * time.Second, 39 * time.Second, 2 * time.Minute, time.Hour} {
		w := serviceWorld(t, true)
		spec := w.group().Spec
		spec.Policy = forestall.Policy{}
		w.setSpec(spec)
		if err := w.start(forestall.Switchover, fsm.ActorPlanner, func(op *forestall.Operation) { op.Source, op.Destination = "shop-1", "shop-2" }); err != nil {
			t.Fatal(err)
		}
		for fails := w.now.Add(lead); w.now.Before(fails) && !w.newest().State.Final(); w.step() {
			w.v.SourceFails = fails
		}
		op := w.newest()
		took, explained := op.EndedAt.Sub(op.CreatedAt), strings.Contains(fmt.Sprint(op.Steps), "shortened from 1m")
		if op.State != forestall.Succeeded || took < min(lead/2, 150*time.Second) || explained != (lead < time.Hour) {
			t.Errorf("%s ahead: %s after %s: %v", lead, op.State, took, op.Steps)
		}
	}
}

func TestSoakEndsEarlyOnceTheClientsHaveLeft(t *testing.T) {
	w := serviceWorld(t, true)
	spec := w.group().Spec
	spec.Policy = forestall.Policy{}
	w.setSpec(spec)
	if err := w.start(forestall.Switchover, fsm.ActorPlanner, func(op *forestall.Operation) { op.Source, op.Destination = "shop-1", "shop-2" }); err != nil {
		t.Fatal(err)
	}
	for began := w.now; w.now.Sub(began) < time.Minute && !w.newest().State.Final(); w.step() {
		w.v.Unused = w.now.Sub(began) > 20*time.Second
	}
	if op := w.newest(); op.State != forestall.Succeeded || op.EndedAt.Sub(op.CreatedAt) < 20*time.Second {
		t.Errorf("%s: %v", op.State, op.Steps)
	}
}

func TestCanaryThatNoClientReachesIsRolledBack(t *testing.T) {
	for untested, want := range map[bool]forestall.OperationState{false: forestall.Succeeded, true: forestall.Undone} {
		w := serviceWorld(t, false)
		spec := w.group().Spec
		spec.Process = &forestall.ProcessSpec{Command: []string{"${artifact}"}, Artifact: "v1"}
		spec.Probes = []forestall.ProbeSpec{{Name: "port", Type: "tcp"}}
		w.setSpec(spec)
		w.verdict = forestall.Verdict{Judgement: forestall.Pass, Untested: untested}
		if err := w.start(forestall.Rollout, "operator", func(op *forestall.Operation) {
			op.Source, op.Destination, op.Environment, op.Node, op.Tier = "shop-1", "shop-3", "west", "w1", forestall.Hot
			op.Rollout = &forestall.RolloutSpec{Artifact: "v2", Steps: []int{25, 100}, Soak: forestall.Duration(5 * time.Second)}
		}); err != nil {
			t.Fatal(err)
		}
		for end := w.now.Add(time.Hour); w.now.Before(end) && !w.newest().State.Final(); {
			w.step()
		}
		if op := w.newest(); op.State != want || strings.Contains(op.Error, "none has reached shop-3") != untested {
			t.Errorf("untested=%t: %s: %s", untested, op.State, op.Error)
		}
	}
}
