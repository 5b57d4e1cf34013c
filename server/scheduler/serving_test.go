package scheduler

import (
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// notServing lists the ways in which a running primary may fail to serve.
var notServing = map[string]func(*Observation){
	"loading":       func(s *Observation) { s.Ready, s.ReadyAt, s.PassingFrom = false, noon.Add(-time.Minute), nil },
	"only listens":  func(s *Observation) { s.Ready, s.ReadyAt = false, noon.Add(-time.Minute) },
	"not activated": func(s *Observation) { s.ReadOnly = true },
	"probes fail":   func(s *Observation) { s.FailingFrom, s.PassingFrom = []forestall.NodeID{"east-1"}, nil },
}

func redisPair() Snapshot {
	in := database()
	in.Spec.Driver, in.Spec.Redis = "redis", &forestall.RedisSpec{}
	in.Spec.Standbys[0].When.Always = true
	return in
}

func TestDatabaseCopyIsKeptUnlessPrimaryIsServing(t *testing.T) {
	unready := func(in *Snapshot) { in.Members[1].Phase, in.Members[1].Seen.Ready = forestall.Provisioning, false }
	quarantined := func(ids ...forestall.ResourceID) func(*Snapshot) {
		return func(in *Snapshot) {
			for _, id := range ids {
				m := standbyMember(id, "east")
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

func TestUnreadyStandbyReceivingCommitsIsKeptUntilReplaced(t *testing.T) {
	in := synchronous(forestall.StrictSync)
	in.Spec.Standbys[0].When.Always = true
	paused := &in.Members[1]
	paused.Phase, paused.Seen.Ready, paused.Seen.Flushing = forestall.Provisioning, false, true
	in.Attempts = []Attempt{{Kind: forestall.PreProvision, Failures: rejoinTries, EndedAt: noon}}
	if d := Decide(in); d.Operation == forestall.Deprovision {
		t.Errorf("the only synchronous standby is removed: %s", d.Reason)
	}
	in.Members = append(in.Members, standbyMember("shop-3", "west"))
	if d := Decide(in); d.Operation != forestall.Deprovision || d.Destination != "shop-2" {
		t.Errorf("with a replacement, decided %s: %s", d.Class, d.Reason)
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
	for _, health := range []forestall.Health{forestall.HealthFailed, forestall.Unknown, forestall.HealthDegraded, forestall.Healthy} {
		for _, name := range []string{"serving", "loading", "only listens"} {
			p := healthyAssessment()
			p.Role, p.Health, p.holdsData = forestall.RoleWriter, health, true
			want := forestall.Healthy
			if change := notServing[name]; change != nil {
				change(p.seen)
				if want = forestall.HealthDegraded; health == forestall.HealthFailed {
					want = health
				}
			}
			got := health
			if c, ok := p.assess(); ok {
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
	for health, want := range map[forestall.Health]bool{forestall.Healthy: false, forestall.HealthFailed: true} {
		p := healthyAssessment()
		p.Role, p.Health, p.holdsData = forestall.RoleWriter, health, true
		if why := p.outdates(&op); strings.Contains(why, "not serving") != want {
			t.Errorf("%s: %q", health, why)
		}
	}
}

func TestLostPrimaryReasonNamesDisconnectedSyncStandby(t *testing.T) {
	in := synchronous(forestall.StrictSync)
	killed(&in)
	in.Status.Held = forestall.SyncSet{K: 1, Members: []forestall.ResourceID{"shop-2"}}
	in.Members[1].Health, in.Places[0].Nodes[0].Connected, in.Places[1].Nodes[0].Connected = forestall.HealthFailed, false, false
	if d := Decide(in); !strings.Contains(d.Reason, "synchronous standbys on west-1") {
		t.Error(d.Reason)
	}
}

func TestRejoinFailureCausedByPrimaryDoesNotUseUpRetries(t *testing.T) {
	for code, want := range map[forestall.ReasonCode]bool{"": false, forestall.ReasonPrimaryNotServing: true} {
		in := redisPair()
		for range rejoinTries {
			in.Attempts = addAttempt(in.Attempts, forestall.Operation{Kind: forestall.PreProvision, State: forestall.FailedOperation, Destination: "shop-2", Code: code})
		}
		if got := newSituation(in).repairable(&in.Members[1]); got != want {
			t.Errorf("code %q: repairable %t", code, got)
		}
	}
}

func TestPrimaryLoadingDataIsReplacedOnlyByAutomaticFailover(t *testing.T) {
	commitsWait := func(in *Snapshot) {
		in.Spec.Driver, in.Spec.Redis, in.Spec.Postgres, in.Spec.Policy.AutonomyFor = "postgres", nil, &forestall.PostgresSpec{Sync: 1}, nil
	}
	for name, c := range map[string]struct {
		change func(*Snapshot)
		want   bool
	}{
		"no response":          {func(*Snapshot) {}, true},
		"responds read-only":   {func(in *Snapshot) { in.Members[0].Seen.ReadOnly = true }, true},
		"accepts connections":  {func(in *Snapshot) { in.Members[0].Seen.PassingFrom = []forestall.NodeID{"west-1"} }, true},
		"has finished":         {func(in *Snapshot) { in.Members[0].Seen.Ready = true }, false},
		"loss is not accepted": {func(in *Snapshot) { in.Spec.Policy.AutonomyFor = nil }, false},
		"approval is needed":   {func(in *Snapshot) { in.Spec.Policy.AutonomyFor, in.Spec.Policy.Autonomy = nil, forestall.Approve }, false},
		"standby was behind":   {func(in *Snapshot) { in.Members[1].Seen.ReadyAt = noon.Add(-time.Hour) }, false},
		"no standby":           {func(in *Snapshot) { in.Members = in.Members[:1] }, false},
		"manual restart":       {func(in *Snapshot) { in.Status.Operation.RequestedBy = "alice" }, false},
		"paused": {func(in *Snapshot) {
			in.Holds = []forestall.Hold{{Mode: forestall.Pause, Scope: forestall.ScopeGroup, Name: "shop"}}
		}, false},
		"no synchronous standby": {commitsWait, false},
		"synchronous standby": {func(in *Snapshot) {
			commitsWait(in)
			in.Status.Held = forestall.SyncSet{K: 1, Members: []forestall.ResourceID{"shop-2"}}
		}, true},
	} {
		in := redisPair()
		in.Spec.Policy.AutonomyFor = auto
		in.Status.Operation = &RunningOperation{ID: "op-1", Kind: forestall.Restart, State: forestall.Running, RequestedBy: fsm.ActorPlanner, Source: "shop-1", NoReturn: true}
		primary, standby, crashed := &in.Members[0], &in.Members[1], noon.Add(-15*time.Second)
		primary.Health, primary.HealthSince, primary.Restarts, primary.Claim = forestall.HealthFailed, crashed, 1, "op-1"
		notServing["loading"](primary.Seen)
		standby.Seen.Ready, standby.Seen.ReadyAt = false, crashed
		c.change(&in)
		if got := failsOverAfterRestart(in); got != c.want {
			t.Errorf("%s: replaceable %t", name, got)
		}
	}
}
