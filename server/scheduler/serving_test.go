package scheduler

import (
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// notServing lists the ways in which a running primary may fail to serve.
var notServing = map[string]func(*Seen){
	"loading":       func(s *Seen) { s.Ready, s.ReadyAt, s.PassingFrom = false, noon.Add(-time.Minute), nil },
	"only listens":  func(s *Seen) { s.Ready, s.ReadyAt = false, noon.Add(-time.Minute) },
	"not activated": func(s *Seen) { s.ReadOnly = true },
	"probes fail":   func(s *Seen) { s.FailingFrom, s.PassingFrom = []forestall.NodeID{"east-1"}, nil },
}

func redisPair() Snapshot {
	in := database()
	in.Spec.Driver, in.Spec.Redis = "redis", &forestall.RedisSpec{}
	in.Spec.Standbys[0].When.Always = true
	return in
}

func TestCopyIsKeptUnlessThePrimaryServes(t *testing.T) {
	unready := func(in *Snapshot) { in.Members[1].Phase, in.Members[1].Seen.Ready = forestall.Provisioning, false }
	quarantined := func(ids ...forestall.ResourceID) func(*Snapshot) {
		return func(in *Snapshot) {
			for _, id := range ids {
				m := spare(id, "east")
				m.Role, m.Phase = forestall.RoleNone, forestall.Quarantine
				in.Members = append(in.Members, m)
			}
		}
	}
	for class, prepare := range map[string]func(*Snapshot){
		"rejoin": unready,
		"standby-failed": func(in *Snapshot) {
			unready(in)
			in.Attempts = []Attempt{{Kind: forestall.PreProvision, Failures: rejoinTries, EndedAt: noon}}
		},
		"scale-down":      func(in *Snapshot) { in.Spec.Standbys[0].When.Always = false },
		"retire":          quarantined("shop-3"),
		"quarantine-full": quarantined("shop-3", "shop-4", "shop-5", "shop-6"),
	} {
		in := redisPair()
		prepare(&in)
		if d := Decide(in); d.Class != class || d.Operation == "" {
			t.Errorf("%s with a serving primary: decided %s: %s", class, d.Class, d.Reason)
		}
		for name, change := range notServing {
			in := redisPair()
			prepare(&in)
			change(in.Members[0].Seen)
			if d := Decide(in); d.Operation == forestall.Deprovision || d.Class == "rejoin" {
				t.Errorf("%s, primary %s: %s", class, name, d.Reason)
			}
		}
	}
}

func TestStandbyRejoinsWhileCommitsWaitForIt(t *testing.T) {
	in := synchronous(forestall.StrictSync)
	in.Members[1].Phase, in.Members[1].Seen.Ready = forestall.Provisioning, false
	notServing["probes fail"](in.Members[0].Seen)
	in.Members[0].Seen.Commits = true
	if d := Decide(in); d.Class != "rejoin" || d.Operation == "" {
		t.Errorf("decided %s: %s", d.Class, d.Reason)
	}
}

func TestPrimaryIsNotHealthyUntilItAcceptsWrites(t *testing.T) {
	for _, health := range []forestall.Health{forestall.Broken, forestall.Unknown, forestall.Unwell, forestall.Healthy} {
		for _, name := range []string{"serving", "loading", "only listens"} {
			p := well()
			p.Role, p.Health, p.holdsData = forestall.RoleWriter, health, true
			want := forestall.Healthy
			if change := notServing[name]; change != nil {
				change(p.seen)
				if want = forestall.Unwell; health == forestall.Broken {
					want = health
				}
			}
			got := health
			if c, ok := p.assess(false); ok {
				got = c.Health
			}
			if got != want {
				t.Errorf("%s and %s: became %s, want %s", health, name, got, want)
			}
		}
	}
}

func TestProposedRemovalIsWithdrawnWhenThePrimaryFails(t *testing.T) {
	op := forestall.Operation{Kind: forestall.Deprovision, Group: "shop", State: forestall.AwaitingApproval, RequestedBy: fsm.ActorPlanner, Destination: "shop-2"}
	for health, want := range map[forestall.Health]bool{forestall.Healthy: false, forestall.Broken: true} {
		p := well()
		p.Role, p.Health, p.holdsData = forestall.RoleWriter, health, true
		if why := stale(op, []patient{p}); strings.Contains(why, "not serving") != want {
			t.Errorf("%s: %q", health, why)
		}
	}
}

func TestLostPrimaryPointsToItsAbsentSynchronousStandby(t *testing.T) {
	in := synchronous(forestall.StrictSync)
	killed(&in)
	in.Status.Held = forestall.Synchrony{K: 1, Members: []forestall.ResourceID{"shop-2"}}
	in.Members[1].Health, in.Places[0].Nodes[0].Connected, in.Places[1].Nodes[0].Connected = forestall.Broken, false, false
	if d := Decide(in); !strings.Contains(d.Reason, "synchronous standbys on west-1") {
		t.Error(d.Reason)
	}
}
