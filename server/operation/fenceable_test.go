package operation

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

func TestAnyReportOfAProblemWithdrawsFenceable(t *testing.T) {
	w := worldWithPolicy(t, forestall.Single, true)
	w.must(fsm.SetFenceable{Resource: "shop-1", Fenceable: "its guardian"})
	for name, report := range map[string]Observation{
		"running":                {Running: "yes", At: w.now},
		"its command has exited": {Running: "unknown", At: w.now},
		"last before a cut":      {Running: "yes", At: w.now.Add(-time.Minute)},
	} {
		report.Unfenceable = "a daemon runs its work"
		got := Fenceable(w.s, shop, map[forestall.ResourceID]Observation{"shop-1": report}, w.now)
		if len(got) != 1 || got[0] != (fsm.SetFenceable{Resource: "shop-1"}) {
			t.Errorf("%s: got %v", name, got)
		}
	}
}

func TestSuccessorOfUnfenceableWriterIsNotAssumedFenceable(t *testing.T) {
	w := worldWithPolicy(t, forestall.Single, true)
	w.agents["w1"].slow[forestall.VerbActivate] = time.Hour
	if err := w.start(forestall.Switchover, "ann", func(op *forestall.Operation) { op.Source, op.Destination = "shop-1", "shop-2" }); err != nil {
		t.Fatal(err)
	}
	for w.resource("shop-2").Phase != forestall.Activating {
		w.step()
	}
	w.must(fsm.SetFenceable{Resource: "shop-2"})
	for problem, want := range map[string]int{"": 1, "a daemon runs its work": 0} {
		seen := map[forestall.ResourceID]Observation{"shop-1": {Unfenceable: problem}, "shop-2": {Running: "no", At: w.now}}
		if got := Fenceable(w.s, shop, seen, w.now); len(got) != want {
			t.Errorf("the former writer reported %q: got %v", problem, got)
		}
	}
}
