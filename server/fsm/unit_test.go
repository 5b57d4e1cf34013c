package fsm

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/forestall/forestall"
)

func dependent(id string, on ...forestall.GroupID) forestall.GroupSpec {
	s := spec(id, forestall.Multi)
	s.DependsOn = on
	return s
}

func TestAUnitIsOrderedAndItsGroupsFitEachOther(t *testing.T) {
	for name, c := range map[string]struct {
		apply []forestall.GroupSpec
		last  forestall.GroupSpec
		want  string // of the unit, or of the refusal
	}{
		"what others depend on first, then by id": {
			[]forestall.GroupSpec{dependent("db"), dependent("cache"), dependent("web", "db", "cache")}, dependent("api", "db"), "cache db api web",
		},
		"one that is not there":  {nil, dependent("web", "db"), `depends_on[0]`},
		"a circle":               {[]forestall.GroupSpec{dependent("db"), dependent("web", "db")}, dependent("db", "web"), "remove the circular dependency on db"},
		"a home of its own":      {[]forestall.GroupSpec{dependent("db")}, home("west", dependent("web", "db")), "use east, the home of db"},
		"a home that is changed": {[]forestall.GroupSpec{dependent("db"), dependent("web", "db")}, home("west", dependent("db")), "use east, the home of web"},
		"several instances": {[]forestall.GroupSpec{dependent("db"), dependent("web", "db")}, func() forestall.GroupSpec {
			s := dependent("db")
			s.Instances = 2
			return s
		}(), "set instances to 1"},
	} {
		r := newReplica(t)
		r.world()
		for _, s := range c.apply {
			r.setSpec(s)
		}
		got := ""
		if err := r.do("ann", PutGroup{Spec: c.last}); err != nil {
			got = err.Error()
		} else {
			got = strings.Trim(fmt.Sprint(r.s.Units()[c.last.ID]), "[]")
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func home(env forestall.EnvironmentID, s forestall.GroupSpec) forestall.GroupSpec {
	s.Home, s.Standbys = env, nil
	return s
}

func TestWhatAnotherGroupDependsOnIsNotDeleted(t *testing.T) {
	r := newReplica(t)
	r.world()
	r.setSpec(dependent("db"))
	r.setSpec(dependent("web", "db"))
	for _, how := range []forestall.Disposition{forestall.Refuse, forestall.Stop, forestall.Release} {
		if err := r.do("ann", DeleteGroup{ID: "db", Disposition: how, Operation: "x"}); !errors.Is(err, forestall.ErrRefused) {
			t.Errorf("deleted with %s: %v", how, err)
		}
	}
	r.must(DeleteGroup{ID: "web", Disposition: forestall.Refuse}, DeleteGroup{ID: "db", Disposition: forestall.Refuse})
}

// unit is db <- api <- web in east, each with standbys in west, and in east for
// the way back.
func unit(r *replica) []forestall.GroupID {
	all := []forestall.GroupID{"db", "api", "web"}
	for i, id := range all {
		s := dependent(string(id))
		if i > 0 {
			s.DependsOn = all[i-1 : i]
		}
		r.setSpec(s)
		r.carrier(id, string(id)+"-1", "e1")
		r.standby(id, string(id)+"-2", "w1")
		r.standby(id, string(id)+"-3", "e2")
		r.standby(id, string(id)+"-4", "w2")
	}
	return all
}

// start has the planner move a group to a standby in env; ok: it was accepted.
func (r *replica) start(id string, g forestall.GroupID, env forestall.EnvironmentID) error {
	o := operation(id, forestall.Switchover, g, "", "")
	o.Predictive = true
	for _, m := range r.s.ResourcesOf(g) {
		switch {
		case m.IsActive():
			o.Source = m.ID
		case standby(m) && m.Environment == env:
			o.Destination = m.ID
		}
	}
	return r.do(ActorPlanner, StartOperation{o})
}

// carryOut ends it, moved or undone.
func (r *replica) carryOut(id forestall.OperationID, moved bool) {
	r.t.Helper()
	o, _ := r.s.Operation(id)
	if !moved {
		r.must(AdvanceOperation{ID: id, From: o.Step, To: "undo", Undo: true}, EndOperation{ID: id, State: forestall.Undone, Error: "as told"})
		return
	}
	g := r.group(o.Group)
	to := func(res forestall.ResourceID, tr Trigger, epoch uint64) Transition {
		return Transition{Resource: res, Trigger: tr, Operation: id, Epoch: epoch, Proof: ProofMulti, ReadyAt: r.s.now, Address: "a:1"}
	}
	e := g.Epoch + 1
	r.must(to(o.Source, TriggerDrain, g.Epoch), to(o.Source, TriggerFence, g.Epoch), to(o.Source, TriggerQuarantine, g.Epoch),
		CommitEpoch{Operation: id, Epoch: e, Proof: ProofMulti}, to(o.Destination, TriggerActivate, e), to(o.Destination, TriggerActivate, e),
		PutRoute{Route: forestall.Route{Group: o.Group, Version: g.Route.Version + 1, Epoch: e, Endpoints: []forestall.Endpoint{{Resource: o.Destination, Address: "a:1", Weight: 100}}}, Operation: id},
		EndOperation{ID: id, State: forestall.Succeeded, Moved: true})
}

func TestAUnitMovesInOrderAndReturnsInReverse(t *testing.T) {
	r := newReplica(t)
	r.world()
	all := unit(r)
	n := 0
	try := func(g forestall.GroupID, env forestall.EnvironmentID, want string) {
		t.Helper()
		n++
		err := r.start(fmt.Sprintf("op-%d", n), g, env)
		if want == "" && err != nil || want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Fatalf("%s to %s: %v, want %q", g, env, err, want)
		}
	}
	last := func() forestall.OperationID { return forestall.OperationID(fmt.Sprintf("op-%d", n)) }

	try("web", "west", "db must move to west before web")
	try("db", "west", "")
	running := last()
	try("api", "west", "one at a time")
	r.carryOut(running, true)
	if m := r.group("web").UnitMove; m == nil || m.To != "west" || m.Group != "db" {
		t.Fatalf("the others are not told to follow: %+v", m)
	}
	r.s = thawedBy(t, r.s) // a leader that was not there knows it, too
	try("web", "west", "api must move to west before web")
	try("api", "west", "")
	r.carryOut(last(), true)
	try("web", "west", "")
	r.carryOut(last(), false)
	if m := r.group("db").UnitMove; m == nil || !m.Back || m.To != "east" || !strings.Contains(m.Reason, "web could not follow") {
		t.Fatalf("those that moved are not told to return: %+v", m)
	}
	try("db", "east", "api must move to east before db")
	try("api", "east", "")
	r.carryOut(last(), true)
	try("db", "east", "")
	r.carryOut(last(), true)
	for _, g := range all {
		if m := r.group(g).UnitMove; m != nil || r.s.ActiveEnvironment(g) != "east" {
			t.Errorf("%s is in %s and still to move: %+v", g, r.s.ActiveEnvironment(g), m)
		}
		if !r.group(g).CoolDownUntil.After(r.s.now) {
			t.Errorf("the cool-down of %s has not begun", g)
		}
	}
	try("db", "west", "guard cool-down")
}

func TestAPersonMayMoveOneAloneAndNobodyFollows(t *testing.T) {
	r := newReplica(t)
	r.world()
	unit(r)
	o := operation("op-1", forestall.Switchover, "web", "web-1", "web-2")
	o.RequestedBy, o.Alone = "ann", true
	r.must(StartOperation{o})
	r.carryOut("op-1", true)
	if m := r.group("db").UnitMove; m != nil {
		t.Errorf("the unit is to follow: %+v", m)
	}
}

// TestMovesOfAUnitNeverOverlapAndKeepTheirOrder draws moves of the planner's, in
// any order, to anywhere, of which some fail.
func TestMovesOfAUnitNeverOverlapAndKeepTheirOrder(t *testing.T) {
	met, back := 0, 0
	rapid.Check(t, func(t *rapid.T) {
		r := &replica{t: panicking{}, s: New(), at: noon}
		r.world()
		all := unit(r)
		for n := range 20 {
			if rapid.Bool().Draw(t, "wait") {
				r.at = r.at.Add(rapid.SampledFrom([]time.Duration{time.Second, 2 * time.Hour}).Draw(t, "for"))
			}
			g, env := rapid.SampledFrom(all).Draw(t, "group"), rapid.SampledFrom([]forestall.EnvironmentID{"east", "west"}).Draw(t, "to")
			before, m := r.s, r.group(g).UnitMove
			id := fmt.Sprintf("op-%d", n)
			if r.start(id, g, env) == nil {
				ahead := all[:slices.Index(all, g)]
				if m != nil && m.Back && m.To == env {
					ahead = all[slices.Index(all, g)+1:]
				}
				for _, other := range ahead {
					if before.ActiveEnvironment(other) != env {
						t.Fatalf("%s began to move to %s, and %s is in %s: %+v", g, env, other, before.ActiveEnvironment(other), m)
					}
				}
			}
			running := r.s.RunningOperations()
			if len(running) > 1 {
				t.Fatalf("%d moves at once", len(running))
			}
			if len(running) == 1 && rapid.Bool().Draw(t, "end") {
				o := running[0]
				r.carryOut(o.ID, rapid.IntRange(0, 3).Draw(t, "moved") > 0)
				r.standby(o.Group, fmt.Sprintf("%s-%d", o.Group, n+10), map[forestall.EnvironmentID]string{"east": "e1", "west": "w1"}[before.ActiveEnvironment(o.Group)])
			}
			together := r.s.ActiveEnvironment("db") == r.s.ActiveEnvironment("api") && r.s.ActiveEnvironment("api") == r.s.ActiveEnvironment("web")
			for _, id := range all {
				switch got := r.group(id).UnitMove; {
				case len(r.s.RunningOperations()) > 0:
				case together == (got != nil):
					t.Fatalf("together %t, and %s is to move to %+v", together, id, got)
				case got != nil && got.Back:
					back++
				case m != nil && got == nil:
					met++
				}
			}
		}
	})
	if met == 0 || back == 0 {
		t.Errorf("no run got as far: met %d, back %d", met, back)
	}
}
