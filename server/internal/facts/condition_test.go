package facts

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

func TestConditionOf(t *testing.T) {
	const writer, replica = forestall.RoleWriter, forestall.RoleStandby
	failing := func(o *Observation) { o.FailingFrom, o.PassingFrom = []forestall.NodeID{"peer"}, nil }
	for _, c := range []struct {
		name   string
		role   forestall.Role
		change func(*Observation)
		want   Condition
	}{
		{"a primary that works", writer, func(*Observation) {}, Condition{Observed: true, Ready: true, Process: Running, Reach: Reachable}},
		{"an expired report shows nothing", writer, func(o *Observation) { o.At = noon.Add(-EvidenceTTL - 1) }, Condition{}},
		{"nor does one from the future", writer, func(o *Observation) { o.At = noon.Add(3 * time.Second) }, Condition{}},
		{"silence outlasts the reports", writer, func(o *Observation) { o.At, o.Silent = time.Time{}, true }, Condition{Silent: true}},

		{"its processes have exited", writer, func(o *Observation) { *o = Observation{Running: "no", At: noon} }, Condition{Observed: true, Process: Exited}},
		{"only probes report", writer, func(o *Observation) { o.Running, o.Ready = "unknown", false }, Condition{Observed: true, Reach: Reachable}},
		{"a primary that runs as a standby", writer, func(o *Observation) { o.ReadOnly = true }, Condition{Observed: true, Ready: true, Process: ReadOnly, Reach: Reachable}},
		{"a primary that loads its data", writer, func(o *Observation) { o.Ready = false }, Condition{Observed: true, Process: Starting, Reach: Reachable}},
		{"a test commit shows that it has started", writer, func(o *Observation) { o.Ready, o.Commits = false, true }, Condition{Observed: true, Process: Running, Reach: Reachable}},
		{"a paused VM", writer, func(o *Observation) { o.Paused = forestall.PausedOnRequest }, Condition{Observed: true, Ready: true, Process: Running, Reach: Reachable, Paused: forestall.PausedOnRequest}},
		{"a silent agent cannot vouch for the pause", writer, func(o *Observation) { o.Paused, o.Silent = forestall.PausedOnRequest, true }, Condition{Observed: true, Silent: true, Ready: true, Process: Running, Reach: Reachable}},

		{"no probe has a result", writer, func(o *Observation) { o.PassingFrom = nil }, Condition{Observed: true, Ready: true, Process: Running}},
		{"one node cannot reach it", writer, func(o *Observation) { o.FailingFrom = []forestall.NodeID{"far"} }, Condition{Observed: true, Ready: true, Process: Running, Reach: PartlyReachable}},
		{"all probes fail", writer, failing, Condition{Observed: true, Ready: true, Process: Running, Reach: Unresponsive}},
		{"they fail, but sessions commit", writer, func(o *Observation) { failing(o); o.Commits = true }, Condition{Observed: true, Ready: true, Process: Running, Reach: Overloaded}},
		{"isolation outweighs those commits", writer, func(o *Observation) { failing(o); o.Commits, o.Isolated = true, true }, Condition{Observed: true, Ready: true, Process: Running, Reach: Isolated}},

		{"a standby is read-only by design", replica, func(o *Observation) { o.ReadOnly = true }, Condition{Observed: true, Ready: true, Process: Running, Reach: Reachable, Replication: Streaming}},
		{"it is ready but receives nothing", replica, func(o *Observation) { o.Stalled = true }, Condition{Observed: true, Ready: true, Process: Running, Reach: Reachable, Replication: Stalled}},
		{"its replay is paused", replica, func(o *Observation) { o.Ready, o.Flushing = false, true }, Condition{Observed: true, Process: Running, Reach: Reachable, Replication: Flushing}},
		{"it has just lost its primary", replica, func(o *Observation) { o.Ready, o.CaughtUp = false, true }, Condition{Observed: true, Process: Running, Reach: Reachable, Replication: CaughtUp}},
		{"it has fallen behind", replica, func(o *Observation) { o.Ready = false }, Condition{Observed: true, Process: Running, Reach: Reachable}},
	} {
		seen := working()
		c.change(seen)
		if got := ConditionOf(resource("r", c.role), true, seen, noon); got != c.want {
			t.Errorf("%s: got %+v, want %+v", c.name, got, c.want)
		}
	}
}

func TestOnlyADatabaseCanBeStarting(t *testing.T) {
	seen := working()
	seen.Ready = false
	if got := ConditionOf(resource("r", forestall.RoleWriter), false, seen, noon).Process; got != Running {
		t.Errorf("got process state %d", got)
	}
}

func TestHangsRequiresAnAgentThatSeesNoStop(t *testing.T) {
	for c, want := range map[Condition]bool{
		{Process: Running, Reach: Unresponsive}:               true,
		{Process: ProcessUnknown, Reach: Unresponsive}:        true, // frozen
		{Process: Running, Reach: Overloaded}:                 false,
		{Process: Exited, Reach: Unresponsive}:                false,
		{Process: ReadOnly, Reach: Unresponsive}:              false,
		{Process: Running, Reach: Unresponsive, Silent: true}: false,
	} {
		if c.Hangs() != want {
			t.Errorf("%+v: got %t", c, !want)
		}
	}
}
