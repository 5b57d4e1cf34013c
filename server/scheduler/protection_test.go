package scheduler

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

func TestProtectionNamesTheReasonAndTheRemedy(t *testing.T) {
	for want, change := range map[string]func(*Snapshot){
		"protected if east-1 is lost, shop-2": func(*Snapshot) {}, // two hosts are enough
		"active on 2 hosts":                   func(in *Snapshot) { in.Members[1].Role = forestall.RoleServing },
		"every standby is on the active host": func(in *Snapshot) { in.Members[1].Node = "east-1" },
		"no other node reports probe results": func(in *Snapshot) { in.Members[0].Seen.PassingFrom = []forestall.NodeID{"east-1"} },
		"keeps no permanent standby":          func(in *Snapshot) { in.Members = in.Members[:1] },
		"takes over automatically":            func(in *Snapshot) { in.Places[0].Storm = true },
		"/ accept the loss of recent writes": func(in *Snapshot) {
			*in = database()
			in.Spec.Driver = "redis"
		},
		"even with a standby, failover would be blocked by guard writer-policy": func(in *Snapshot) {
			in.Spec.WriterPolicy, in.Spec.Standbys[0].When.Always, in.Members, in.Status.Routed = forestall.Single, true, in.Members[:1], false
		},
	} {
		in := base()
		change(&in)
		before := Decide(in).ID
		if p := planLoss(in, hostOf); !strings.Contains(fmt.Sprint(p.State)+" "+p.Reason+" / "+p.Remedy, want) {
			t.Errorf("%+v, want %q", p, want)
		}
		if Decide(in).ID != before {
			t.Errorf("%s: the snapshot was modified", want)
		}
	}
}

func TestProtectionMatchesDecisionAfterHostLoss(t *testing.T) {
	async := func(in *Snapshot) { in.Spec.Postgres.Sync, in.Status.Held = 0, forestall.SyncSet{} }
	for name, c := range map[string]struct {
		change       func(*Snapshot)
		state, guard string
	}{
		"synchronous":        {func(*Snapshot) {}, "protected", ""},
		"asynchronous":       {async, "unprotected", "acknowledged-writes"},
		"data loss accepted": {func(in *Snapshot) { async(in); in.Spec.Policy.AutonomyFor = auto }, "protected", ""},
		"recommend":          {func(in *Snapshot) { in.Spec.Policy.Autonomy = forestall.Recommend }, "manual", "autonomy"},
		"keep writing":       {func(in *Snapshot) { in.Spec.Policy.OnControlLoss = forestall.KeepWriting }, "unprotected", "writer-policy"},
		"paused":             {held(forestall.Pause), "unprotected", "hold"},
		"maintenance":        {held(forestall.Maintenance), "unprotected", "hold"},
	} {
		in := syncPair()
		c.change(&in)
		p := planLoss(in, hostOf)
		if string(p.State) != c.state || p.Guard != c.guard || (p.Remedy == "") != (c.state == "protected") {
			t.Errorf("%s: %+v, want %s by guard %q", name, p.Protection, c.state, c.guard)
		}
		in.Members[0].Health = forestall.HealthFailed
		in.Members[0].Seen = &Observation{At: noon, FailingFrom: []forestall.NodeID{"west-1"}, FailingSince: noon.Add(-time.Minute)}
		in.Places[0].Nodes[0].Alive, in.Places[0].Nodes[0].Connected = false, false
		if d := Decide(in); (d.Operation == forestall.Failover && d.Autonomy == forestall.Auto) != (c.state == "protected") {
			t.Errorf("%s: the status was %s, but the loss leads to: %s", name, c.state, d.Reason)
		}
	}
}

// held returns a change that puts the group under a pause, maintenance or kill switch.
func held(mode forestall.Mode) func(*Snapshot) {
	return func(in *Snapshot) {
		in.Holds = []forestall.Hold{{Mode: mode, Scope: "group", Name: "shop", Reason: "test", Since: noon}}
	}
}

// A bad configuration file cannot be rolled back. After it has broken the standby, a second
// restart must not apply it to the last working instance.
func TestRollingRestartIsRefusedWhileTheStandbyIsDown(t *testing.T) {
	in := base()
	in.Asked = &Request{By: "admin", Reason: "test", Kind: forestall.RollingRestart}
	if g := Binding(Decide(in)); g != nil {
		t.Errorf("healthy group: %+v", g)
	}
	in.Members[1].Health = forestall.HealthFailed
	if g := Binding(Decide(in)); g == nil || g.Name != "members" {
		t.Errorf("failed standby: %+v", g)
	}
	in.Asked.Source = "shop-1"
	if g := Binding(Decide(in)); g != nil {
		t.Errorf("named resource: %+v", g)
	}
}

func BenchmarkProtectionOf2000Groups(b *testing.B) {
	w, spec := newWorld(b), base().Spec
	spec.Standbys[0].When.Always = true // so that each group takes the full planner run
	for i := range 2000 {
		spec.ID = forestall.GroupID(fmt.Sprint("shop", i))
		w.must(fsm.PutGroup{Spec: spec})
	}
	for b.Loop() {
		survey := NewSurvey(w.s, w.v, noon)
		for g := range w.s.Groups() {
			survey.Protection(g)
		}
	}
}

func TestProtectionIgnoresTheRepairOfAnotherInstance(t *testing.T) {
	in := base()
	lowerScore(&in)
	in.Spec.Policy.Autonomy, in.Spec.Instances = forestall.Recommend, 2
	crashed := activeMember("shop-3", "east", 0)
	crashed.Node, crashed.Health, crashed.Seen.Running = "east-2", forestall.HealthFailed, "no"
	in.Members = append(in.Members, crashed)
	in.Places[0].Nodes = append(in.Places[0].Nodes, NodeInfo{ID: "east-2", Slots: 4, Used: 1, Alive: true, Connected: true})
	if p := planLoss(in, hostOf); p.State != forestall.ProtectedManually || p.target.Resource != "shop-2" {
		t.Errorf("got %+v, want a manual failover to shop-2", p)
	}
}
