package health

import (
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/policy"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// healthyAssessment returns a healthy active instance with a fresh score and observation.
func healthyAssessment() assessment {
	m := fixture.ActiveMember("shop-1", "east", 20)
	return assessment{Resource: m.Resource, policy: fixture.Base().Spec.Policy, score: m.Score, seen: m.Seen, now: fixture.Noon}
}

func TestHealthTransitions(t *testing.T) {
	health := func(h forestall.Health, ago time.Duration) func(*assessment) {
		return func(p *assessment) { p.Health, p.HealthSince = h, fixture.Noon.Add(-ago) }
	}
	score := func(permille int) func(*assessment) {
		return func(p *assessment) {
			m := fixture.ActiveMember("", "", permille)
			p.score = m.Score
		}
	}
	failing := func(ago time.Duration, from ...forestall.NodeID) func(*assessment) {
		return func(p *assessment) {
			p.seen.FailingFrom, p.seen.PassingFrom, p.seen.FailingSince = from, nil, fixture.Noon.Add(-ago)
		}
	}
	gone := func(p *assessment) { p.seen.Running = "no" }
	old := func(p *assessment) {
		p.score.At, p.seen.At = fixture.Noon.Add(-6*time.Second), fixture.Noon.Add(-6*time.Second)
	}
	standby := func(p *assessment) { p.Role = forestall.RoleStandby }
	held := func(p *assessment) { p.inMaintenance = true }
	never := func(since time.Duration) func(*assessment) {
		return func(p *assessment) { p.score, p.seen, p.leaderSince = nil, nil, fixture.Noon.Add(-since) }
	}
	phase := func(ph forestall.Phase) func(*assessment) { return func(p *assessment) { p.Phase = ph } }
	for _, c := range []struct {
		name    string
		changes []func(*assessment)
		want    fsm.Trigger
		health  forestall.Health
	}{
		{"healthy stays healthy", nil, "", ""},
		{"score over the threshold degrades", []func(*assessment){score(450)}, fsm.TriggerDegrade, forestall.HealthDegraded},
		{"one signal does not degrade", []func(*assessment){score(450), func(p *assessment) { p.score.Signals = 1 }}, "", ""},
		{"one hard fault degrades", []func(*assessment){score(450), func(p *assessment) { p.score.Signals, p.score.Hard = 1, true }}, fsm.TriggerDegrade, forestall.HealthDegraded},
		{"2 of 5 scores do not degrade", []func(*assessment){score(20), func(p *assessment) { p.score.Recent = []int{450, 450, 20, 20, 20} }}, "", ""},
		{"a score of 1001 permille is ignored", []func(*assessment){score(1001), func(p *assessment) { p.score = nil }}, "", ""},
		{"probes that fail degrade", []func(*assessment){failing(0, "west-1")}, fsm.TriggerDegrade, forestall.HealthDegraded},
		{"probe failures from before a restart are ignored", []func(*assessment){failing(time.Minute, "west-1", "west-2"), func(p *assessment) { p.PhaseSince = fixture.Noon.Add(-time.Second) }}, "", ""},
		{"a standby's scores from its own start do not degrade it", []func(*assessment){standby, score(800), func(p *assessment) { p.PhaseSince = fixture.Noon.Add(-time.Second) }}, "", ""},
		{"a standby's later scores degrade it", []func(*assessment){standby, score(800), func(p *assessment) { p.PhaseSince = fixture.Noon.Add(-5 * time.Second) }}, fsm.TriggerDegrade, forestall.HealthDegraded},
		{"a passing probe prevents degrading", []func(*assessment){failing(0, "west-1"), func(p *assessment) { p.seen.PassingFrom = []forestall.NodeID{"east-2"} }}, "", ""},
		{"maintenance ignores faults", []func(*assessment){failing(0, "west-1"), score(900), held}, "", ""},
		{"below clear for the hold-down recovers", []func(*assessment){health(forestall.HealthDegraded, 10*time.Second)}, fsm.TriggerClear, forestall.Healthy},
		{"no recovery before the hold-down", []func(*assessment){health(forestall.HealthDegraded, 9*time.Second)}, "", ""},
		{"flaps extend the hold-down", []func(*assessment){health(forestall.HealthDegraded, 39*time.Second), func(p *assessment) { p.Flaps = 2 }}, "", ""},
		{"the extended hold-down ends", []func(*assessment){health(forestall.HealthDegraded, 40*time.Second), func(p *assessment) { p.Flaps = 2 }}, fsm.TriggerClear, forestall.Healthy},
		{"one score above clear in the hold-down prevents recovery", []func(*assessment){health(forestall.HealthDegraded, time.Minute), func(p *assessment) { p.score.Recent[9] = 200 }}, "", ""},
		{"an older high score does not prevent recovery", []func(*assessment){health(forestall.HealthDegraded, time.Minute), func(p *assessment) { p.score.Recent[10] = 200 }}, fsm.TriggerClear, forestall.Healthy},
		{"no reports make it unknown", []func(*assessment){old}, fsm.TriggerExpire, forestall.Unknown},
		{"reports from the future are ignored", []func(*assessment){func(p *assessment) {
			p.score.At, p.seen.At = fixture.Noon.Add(3*time.Second), fixture.Noon.Add(3*time.Second)
		}}, fsm.TriggerExpire, forestall.Unknown},
		{"probes alone count as reports", []func(*assessment){func(p *assessment) { p.score = nil }}, "", ""},
		{"failed stays failed without reports", []func(*assessment){old, health(forestall.HealthFailed, time.Minute)}, "", ""},
		{"a new leader waits for reports", []func(*assessment){never(9 * time.Second)}, "", ""},
		{"no reports after the leader's warm-up", []func(*assessment){never(11 * time.Second)}, fsm.TriggerExpire, forestall.Unknown},
		{"no reports, and the leader's start is unknown", []func(*assessment){func(p *assessment) { p.score, p.seen = nil, nil }}, "", ""},
		{"an exit fails it at once", []func(*assessment){gone}, fsm.TriggerFail, forestall.HealthFailed},
		{"an exit fails a hot standby", []func(*assessment){gone, standby}, fsm.TriggerFail, forestall.HealthFailed},
		{"a warm standby may be stopped", []func(*assessment){gone, standby, func(p *assessment) { p.Tier = forestall.Warm }}, "", ""},
		{"an exit fails it in quarantine", []func(*assessment){gone, phase(forestall.Quarantine), func(p *assessment) { p.Role = forestall.RoleNone }}, fsm.TriggerFail, forestall.HealthFailed},
		{"an exit fails the baseline of a rollout", []func(*assessment){gone, phase(forestall.Baseline), func(p *assessment) { p.Role, p.Claim = forestall.RoleNone, "op" }}, fsm.TriggerFail, forestall.HealthFailed},
		{"not under maintenance", []func(*assessment){gone, held}, "", ""},
		{"new connections fail, but existing sessions commit", []func(*assessment){failing(time.Minute, "west-1", "east-2"), health(forestall.HealthDegraded, time.Minute), func(p *assessment) { p.seen.Commits = true }}, "", ""},
		{"already failed", []func(*assessment){gone, health(forestall.HealthFailed, time.Minute)}, "", ""},
		{"a stale report of an exit is ignored", []func(*assessment){gone, func(p *assessment) { p.seen.At = fixture.Noon.Add(-6 * time.Second) }}, "", ""},
		{"two observers for the grace fail it", []func(*assessment){failing(3*time.Second, "east-2", "west-1"), health(forestall.HealthDegraded, 0)}, fsm.TriggerFail, forestall.HealthFailed},
		{"two observers fail it from unknown", []func(*assessment){failing(3*time.Second, "east-2", "west-1"), health(forestall.Unknown, 0)}, fsm.TriggerFail, forestall.HealthFailed},
		{"one observer does not fail it", []func(*assessment){failing(time.Minute, "west-1"), health(forestall.HealthDegraded, 0)}, "", ""},
		{"two observers do not fail it before the grace", []func(*assessment){failing(2*time.Second, "east-2", "west-1"), health(forestall.HealthDegraded, 0)}, "", ""},
		{"recovers without a restart", []func(*assessment){health(forestall.HealthFailed, time.Minute)}, fsm.TriggerRecover, forestall.Healthy},
		{"no recovery within the grace", []func(*assessment){health(forestall.HealthFailed, 2*time.Second)}, "", ""},
		{"recovers to degraded", []func(*assessment){health(forestall.HealthFailed, time.Minute), score(450)}, fsm.TriggerRecover, forestall.HealthDegraded},
		{"no recovery while a probe fails", []func(*assessment){health(forestall.HealthFailed, time.Minute), score(450), failing(time.Second, "west-1")}, "", ""},
		{"an unhealthy standby stays failed", []func(*assessment){health(forestall.HealthFailed, time.Minute), score(450), standby}, "", ""},
		{"no recovery unless it is reported as running", []func(*assessment){health(forestall.HealthFailed, time.Minute), func(p *assessment) { p.seen.Running = "unknown" }}, "", ""},
		{"no recovery while an operation repairs it", []func(*assessment){health(forestall.HealthFailed, time.Minute), func(p *assessment) { p.Claim = "op" }}, "", ""},
		{"reporting again", []func(*assessment){health(forestall.Unknown, time.Second)}, fsm.TriggerRecover, forestall.Healthy},
		{"reporting again with a high score", []func(*assessment){health(forestall.Unknown, time.Second), score(450)}, fsm.TriggerRecover, forestall.HealthDegraded},
		{"reporting again with failing probes", []func(*assessment){health(forestall.Unknown, time.Second), failing(0, "west-1")}, fsm.TriggerRecover, forestall.HealthDegraded},
		{"stays unknown with only a score", []func(*assessment){health(forestall.Unknown, time.Second), func(p *assessment) { p.seen = nil }}, "", ""},
		{"a standby keeps its readiness while its primary is down", []func(*assessment){standby, func(p *assessment) {
			p.writerUnconfirmed = true
			p.seen.Ready, p.seen.ReadyAt = false, fixture.Noon.Add(-6*time.Second)
		}}, "", ""},
		{"a standby loses its readiness after the TTL", []func(*assessment){standby, func(p *assessment) { p.seen.Ready, p.seen.ReadyAt = false, fixture.Noon.Add(-6*time.Second) }}, fsm.TriggerUnready, ""},
		{"readiness is kept within the TTL", []func(*assessment){standby, func(p *assessment) { p.seen.Ready, p.seen.ReadyAt = false, fixture.Noon.Add(-5*time.Second) }}, "", ""},
		{"readiness is kept during a new leader's warm-up", []func(*assessment){standby, func(p *assessment) {
			p.seen.Ready, p.seen.Running, p.seen.ReadyAt, p.leaderSince = false, "unknown", time.Time{}, fixture.Noon.Add(-9*time.Second)
		}}, "", ""},
		{"readiness is lost after a new leader's warm-up", []func(*assessment){standby, func(p *assessment) {
			p.seen.Ready, p.seen.Running, p.seen.ReadyAt, p.leaderSince = false, "unknown", time.Time{}, fixture.Noon.Add(-11*time.Second)
		}}, fsm.TriggerUnready, ""},
		{"readiness is kept while an operation claims it", []func(*assessment){standby, func(p *assessment) { p.seen.Ready, p.seen.ReadyAt, p.Claim = false, time.Time{}, "op" }}, "", ""},
		{"not under maintenance", []func(*assessment){standby, held, func(p *assessment) { p.seen.Ready, p.seen.ReadyAt = false, time.Time{} }}, "", ""},
		{"a warm standby keeps its readiness", []func(*assessment){standby, func(p *assessment) { p.seen.Ready, p.seen.ReadyAt, p.Tier = false, time.Time{}, forestall.Warm }}, "", ""},
		{"ready again", []func(*assessment){standby, phase(forestall.Provisioning)}, fsm.TriggerReady, forestall.Healthy},
		{"not ready again yet", []func(*assessment){standby, phase(forestall.Provisioning), func(p *assessment) { p.seen.Ready = false }}, "", ""},
		{"not ready again on a stale report", []func(*assessment){standby, phase(forestall.Provisioning), func(p *assessment) { p.seen.ReadyAt = fixture.Noon.Add(-6 * time.Second) }}, "", ""},
		{"provisioning is left to the operation", []func(*assessment){phase(forestall.Provisioning), func(p *assessment) { p.Role = forestall.RoleNone }}, "", ""},
		{"activation is left to the operation", []func(*assessment){gone, phase(forestall.Activating)}, "", ""},
		{"retirement is left to the operation", []func(*assessment){gone, phase(forestall.Retiring)}, "", ""},
	} {
		p := healthyAssessment()
		for _, change := range c.changes {
			change(&p)
		}
		got, ok := p.assess()
		if ok != (c.want != "") || ok && (got.Trigger != c.want || got.Health != c.health || got.Reason == "") {
			t.Errorf("%s: got %q %q (%s), want %q %q", c.name, got.Trigger, got.Health, got.Reason, c.want, c.health)
		}
	}
}

func TestHoldDownDoublesPerFlapUpToLimit(t *testing.T) {
	for flaps, want := range map[int]time.Duration{0: 10 * time.Second, 1: 20 * time.Second, 5: 320 * time.Second, 60: 320 * time.Second} {
		p := healthyAssessment()
		p.Health, p.Flaps = forestall.HealthDegraded, flaps
		if got, _ := p.assess(); !got.HoldDown.Equal(fixture.Noon.Add(want)) {
			t.Errorf("%d flaps: %s", flaps, got.HoldDown.Sub(fixture.Noon))
		}
	}
}

func TestBusyPrimaryFailsOnlyAfterAMinute(t *testing.T) {
	for _, c := range []struct {
		busy    bool
		failing time.Duration
		want    bool
	}{{false, 4 * time.Second, true}, {true, 7 * time.Second, false}, {true, 59 * time.Second, false}, {true, time.Minute, true}} {
		in := fixture.Database()
		p := assessment{Resource: in.Members[0].Resource, policy: in.Spec.Policy, now: fixture.Noon, seen: &situation.Observation{
			Running: "yes", Busy: c.busy, At: fixture.Noon, FailingFrom: []forestall.NodeID{"east-1", "west-1"}, FailingSince: fixture.Noon.Add(-c.failing),
		}}
		p.Health = forestall.HealthDegraded
		if got, _ := p.assess(); (got.Health == forestall.HealthFailed) != c.want {
			t.Errorf("%+v: %+v", c, got)
		}
	}
}

func TestFrozenStandbyWithoutProcessesLosesItsReadiness(t *testing.T) {
	for ready, want := range map[bool]forestall.Phase{true: "", false: forestall.Provisioning} {
		m := fixture.StandbyMember("shop-2", "west")
		m.Tier, m.ReadyAt, m.Seen = forestall.Warm, fixture.Noon.Add(-time.Minute), &situation.Observation{Running: "no", Ready: ready, At: fixture.Noon}
		p := assessment{Resource: m.Resource, policy: fixture.Base().Spec.Policy, score: m.Score, seen: m.Seen, now: fixture.Noon}
		if got, _ := p.assess(); got.Phase != want {
			t.Errorf("ready: %t: %+v", ready, got)
		}
	}
}

func TestIsolatedPrimaryIsReplaced(t *testing.T) {
	in := fixture.SyncPair()
	primary, standby := &in.Members[0], &in.Members[1]
	east, west := []forestall.NodeID{"east-1"}, []forestall.NodeID{"west-1"}
	*primary.Seen = situation.Observation{
		Running: "yes", Commits: true, At: fixture.Noon, PassingFrom: east, FailingFrom: west, FailingSince: fixture.Noon.Add(-time.Minute),
		Confirmed: []forestall.NodeID{"the leader"}, Isolated: true,
	}
	primary.Health = forestall.HealthDegraded
	p := assessment{Resource: primary.Resource, policy: in.Spec.Policy, seen: primary.Seen, now: fixture.Noon}
	change, _ := p.assess()
	if primary.Health = change.Health; len(change.Observers) != 2 {
		t.Fatalf("%+v", change)
	}
	// The standby's degraded state and the running operation below must not block the failover.
	standby.Seen.Ready, standby.Seen.PassingFrom, standby.Seen.FailingFrom = false, nil, east
	standby.Health, standby.HoldDownUntil = forestall.HealthDegraded, fixture.Noon.Add(time.Hour)
	in.Status.Operation = &situation.RunningOperation{ID: "op", Kind: forestall.PreProvision, State: forestall.Running}
	if d := policy.Decide(in); d.Operation != forestall.Failover {
		t.Error(d.Reason)
	}
	p.Health, p.score, p.seen.Isolated = forestall.HealthFailed, primary.Score, false
	for unreachable, want := range map[bool]forestall.Health{true: "", false: forestall.HealthDegraded} {
		p.seen.Unreachable = unreachable
		if change, _ := p.assess(); change.Health != want {
			t.Errorf("unreachable %t: %+v", unreachable, change)
		}
	}
}

func TestHoldDownIsMeasuredFromTheLastElevatedScore(t *testing.T) {
	for ago, want := range map[time.Duration]forestall.Health{9 * time.Minute: "", 10 * time.Minute: forestall.Healthy} {
		p := healthyAssessment()
		p.policy.HoldDown, p.Health, p.score.ElevatedAt = forestall.Duration(10*time.Minute), forestall.HealthDegraded, fixture.Noon.Add(-ago)
		if got, _ := p.assess(); got.Health != want {
			t.Errorf("%s later: %+v", ago, got)
		}
	}
}

func TestDegradedResourceStaysDegradedAfterReportingGap(t *testing.T) {
	for degraded, want := range map[bool]forestall.Health{false: forestall.Healthy, true: forestall.HealthDegraded} {
		p := healthyAssessment()
		p.Health, p.score = forestall.Unknown, fixture.ActiveMember("shop-1", "east", 300).Score
		p.score.WasDegraded = degraded
		if got, _ := p.assess(); got.Health != want {
			t.Errorf("degraded before the gap: %t: %+v", degraded, got)
		}
	}
}

func TestPrimaryIsNotHealthyUntilItAcceptsWrites(t *testing.T) {
	for _, health := range []forestall.Health{forestall.HealthFailed, forestall.Unknown, forestall.HealthDegraded, forestall.Healthy} {
		for _, name := range []string{"serving", "loading", "only listens"} {
			p := healthyAssessment()
			p.Role, p.Health, p.holdsData = forestall.RoleWriter, health, true
			want := forestall.Healthy
			if change := fixture.NotServing[name]; change != nil {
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

func TestExternallyStartedPrimaryIsFailedAndRestarted(t *testing.T) {
	in := fixture.Database()
	m := &in.Members[0]
	m.PhaseSince, m.HealthSince = fixture.Noon.Add(-time.Minute), fixture.Noon.Add(-time.Minute)
	m.Seen.ReadOnly, m.Seen.Ready, m.Seen.PassingFrom = true, false, nil // no probe result for a standby that is not receiving WAL
	p := assessment{Resource: m.Resource, policy: in.Spec.Policy, score: m.Score, seen: m.Seen, now: fixture.Noon}
	if c, ok := p.assess(); !ok || c.Health != forestall.HealthFailed {
		t.Errorf("it is %q by %s: %s", c.Health, c.Trigger, c.Reason)
	}
	p.PhaseSince = fixture.Noon.Add(-time.Second)
	if c, ok := p.assess(); ok && c.Health == forestall.HealthFailed {
		t.Errorf("a second after it became the writer: %s", c.Reason)
	}
	m.Health = forestall.HealthFailed
	p.Resource = m.Resource
	if c, ok := p.assess(); ok {
		t.Errorf("still read-only, but became %q: %s", c.Health, c.Reason)
	}
	p.HealthSince, p.seen.At = fixture.Noon.Add(-p.policy.OnFailure.Grace.D()), fixture.Noon.Add(-500*time.Millisecond)
	if c, ok := p.assess(); ok {
		t.Errorf("still read-only after the grace, but became %q: %s", c.Health, c.Reason)
	}
	if d := policy.Decide(in); d.Operation != forestall.Restart {
		t.Errorf("decided %q: %s", d.Operation, d.Reason)
	}
}
