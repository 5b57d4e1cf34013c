package operation

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// TestASingleWriterIsNeverOneOfTwoAndLosesNothingOnTheWay plays moves with
// faults at any moment. The world itself ends the story when a second one begins
// to write (promote), when a planned move loses an acknowledged write, and when
// the state machine refuses what was proposed.
func TestASingleWriterIsNeverOneOfTwoAndLosesNothingOnTheWay(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) { moves(rt, &world{}, none) })
}

func TestSwitchoverIsRolledBackWithoutThePrimarysFinalPosition(t *testing.T) {
	w := database(t)
	w.procs["shop-1"].hidesPosition = true
	begin(w)
	w.settled(time.Hour)
	if op := w.newest(); op.State == forestall.Succeeded || !strings.Contains(op.Error, "final replication position") {
		t.Errorf("the switchover is %s: %s", op.State, op.Error)
	}
	if !w.procs["shop-1"].writes || w.procs["shop-2"].writes {
		t.Errorf("shop-1 is no longer the primary:\n%s", w.out.String())
	}
}

// mutant is a rule that a world breaks: each must be caught, or the property
// above proves nothing about it.
type mutant string

const (
	none           mutant = ""
	notReplayed    mutant = "a standby is promoted before the final position is replayed"
	fromMemory     mutant = "a lease is renewed from a stalled leader's memory"
	epochForgotten mutant = "the epoch is not stored: an order of one before is carried out"
	onlyRequested  mutant = "a stop that was asked for counts as done"
	notBinding     mutant = "a failsafe answer is not binding"
)

func TestEachBrokenRuleOfASingleWriterIsSeen(t *testing.T) {
	caught := func(m mutant, n int) (int, string) {
		gen := rapid.Custom(func(rt *rapid.T) (wrong string) {
			w := &world{}
			defer func() {
				if recover() != nil {
					wrong = w.wrong
				}
			}()
			moves(rt, w, m)
			return ""
		})
		for seed := range n {
			if wrong := gen.Example(seed); wrong != "" {
				return seed, wrong
			}
		}
		return n, ""
	}
	if seed, wrong := caught(none, 300); wrong != "" {
		t.Fatalf("the search itself fails, at %d: it would find anything: %s", seed, wrong)
	}
	for _, m := range []mutant{notReplayed, fromMemory, epochForgotten, onlyRequested, notBinding} {
		t.Run(string(m), func(t *testing.T) {
			n, wrong := caught(m, 5000)
			if wrong == "" {
				t.Errorf("not caught in %d runs", n)
			}
			t.Logf("caught after %d runs: %s", n, wrong)
		})
	}
}

// moves plays some moves of w, a world that breaks rule m.
func moves(rt *rapid.T, w *world, m mutant) {
	*w = *furnishedAs(rt, forestall.Single, true)
	w.broken, w.failsafe = m, true
	w.place("shop-3", "w2", "west", "shop-1")
	chance := func(percent int, what string) bool { return rapid.IntRange(1, 100).Draw(rt, what) <= percent }
	nodes := []forestall.NodeID{"e1", "w1", "w2"}
	for range rapid.IntRange(1, 3).Draw(rt, "moves") {
		begin(w)
		for range rapid.IntRange(1, 80).Draw(rt, "rounds") {
			n := rapid.SampledFrom(nodes).Draw(rt, "node")
			a := w.agents[n]
			switch {
			case chance(4, "silent"):
				a.silent = !a.silent
			case chance(3, "down"):
				a.down = !a.down
			case chance(3, "bad"):
				a.bad[rapid.SampledFrom(verbs).Draw(rt, "verb")] = "no"
			case chance(5, "good"):
				clear(a.bad)
			case chance(4, "slow"):
				a.slow[rapid.SampledFrom(verbs).Draw(rt, "verb")] = time.Duration(rapid.IntRange(0, 20).Draw(rt, "slow")) * time.Second
			case chance(3, "dies"):
				for id, p := range w.procs {
					if w.resource(id).Node == n {
						p.running, p.writes = false, false
					}
				}
			case chance(3, "stuck"):
				for id, p := range w.procs {
					if w.resource(id).Node == n {
						p.stuck = !p.stuck
					}
				}
			case chance(4, "lost"):
				lose(w, n)
			case chance(4, "leader"):
				w.newLeader()
			case chance(2, "cancel"):
				if len(w.s.RunningOperations()) > 0 {
					w.cancel()
				}
			}
			w.step()
		}
		for _, n := range nodes { // all is repaired, and every move comes to an end
			w.agents[n].silent, w.agents[n].down = false, false
			clear(w.agents[n].bad)
			clear(w.agents[n].slow)
		}
		for _, p := range w.procs {
			p.stuck = false
		}
		w.settled(3 * time.Hour)
		if op := w.newest(); !op.State.Final() {
			rt.Fatalf("%s of %s has not ended in step %s: %s\n%s", op.Kind, op.Group, op.Step, w.waiting, w.out.String())
		}
	}
}

var verbs = []forestall.TaskVerb{forestall.VerbActivate, forestall.VerbDrain, forestall.VerbFence}

// lose has others than its agent say that the carrier on n failed.
func lose(w *world, n forestall.NodeID) {
	for _, r := range w.s.ResourcesOf(shop) {
		if r.Node != n || !r.IsActive() || !w.agents[n].silent && !w.agents[n].down {
			continue
		}
		if r.Health == forestall.Healthy {
			w.observe(fsm.Transition{Resource: r.ID, Trigger: fsm.TriggerExpire, Reason: "no report"})
		}
		if w.resource(r.ID).Health != forestall.HealthFailed {
			w.observe(fsm.Transition{Resource: r.ID, Trigger: fsm.TriggerFail, Observers: []forestall.NodeID{"x1", "x2"}, Reason: "no progress"})
		}
	}
}

// begin starts a move to any standby, if there is one.
func begin(w *world) {
	var src, dst forestall.Resource
	for _, r := range w.s.ResourcesOf(shop) {
		switch {
		case r.IsActive():
			src = r
		case r.Role == forestall.RoleStandby && r.Phase == forestall.Steady && r.Health != forestall.HealthFailed:
			dst = r
		}
	}
	kind := forestall.Switchover
	if src.Health == forestall.HealthFailed {
		kind = forestall.Failover
	}
	if dst.ID == "" || len(w.s.RunningOperations()) > 0 {
		return
	}
	err := w.start(kind, "alice", func(op *forestall.Operation) { op.Source, op.Destination = src.ID, dst.ID })
	w.say("%-19s %s", "begins", fmt.Sprint(kind, " ", err))
}
