package scheduler

import (
	"testing"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// well is a healthy carrier that everything is known of.
func well() patient {
	m := carrier("shop-1", "east", 20)
	return patient{Resource: m.Resource, policy: base().Spec.Policy, score: m.Score, seen: m.Seen, now: noon}
}

func TestHealthFollowsWhatIsSeen(t *testing.T) {
	health := func(h forestall.Health, ago time.Duration) func(*patient) {
		return func(p *patient) { p.Health, p.HealthSince = h, noon.Add(-ago) }
	}
	score := func(permille int) func(*patient) {
		return func(p *patient) {
			m := carrier("", "", permille)
			p.score = m.Score
		}
	}
	failing := func(ago time.Duration, from ...forestall.NodeID) func(*patient) {
		return func(p *patient) {
			p.seen.FailingFrom, p.seen.PassingFrom, p.seen.FailingSince = from, nil, noon.Add(-ago)
		}
	}
	gone := func(p *patient) { p.seen.Running = "no" }
	old := func(p *patient) { p.score.At, p.seen.At = noon.Add(-6*time.Second), noon.Add(-6*time.Second) }
	standby := func(p *patient) { p.Role = forestall.RoleStandby }
	held := func(p *patient) { p.upheld = true }
	never := func(since time.Duration) func(*patient) {
		return func(p *patient) { p.score, p.seen, p.since = nil, nil, noon.Add(-since) }
	}
	phase := func(ph forestall.Phase) func(*patient) { return func(p *patient) { p.Phase = ph } }
	for _, c := range []struct {
		name    string
		changes []func(*patient)
		want    fsm.Trigger
		health  forestall.Health
	}{
		{"well stays well", nil, "", ""},
		{"score over the threshold degrades", []func(*patient){score(450)}, fsm.TriggerDegrade, forestall.HealthDegraded},
		{"one signal alone does not", []func(*patient){score(450), func(p *patient) { p.score.Signals = 1 }}, "", ""},
		{"one hard fault alone does", []func(*patient){score(450), func(p *patient) { p.score.Signals, p.score.Hard = 1, true }}, fsm.TriggerDegrade, forestall.HealthDegraded},
		{"2 of 5 do not", []func(*patient){score(20), func(p *patient) { p.score.Recent = []int{450, 450, 20, 20, 20} }}, "", ""},
		{"a score of 1001 permille says nothing", []func(*patient){score(1001), func(p *patient) { p.score = nil }}, "", ""},
		{"probes that fail degrade", []func(*patient){failing(0, "west-1")}, fsm.TriggerDegrade, forestall.HealthDegraded},
		{"not one that has just been started, by what failed before", []func(*patient){failing(time.Minute, "west-1", "west-2"), func(p *patient) { p.PhaseSince = noon.Add(-time.Second) }}, "", ""},
		{"a standby's scores from its own start do not degrade it", []func(*patient){standby, score(800), func(p *patient) { p.PhaseSince = noon.Add(-time.Second) }}, "", ""},
		{"later ones do", []func(*patient){standby, score(800), func(p *patient) { p.PhaseSince = noon.Add(-5 * time.Second) }}, fsm.TriggerDegrade, forestall.HealthDegraded},
		{"not while another passes", []func(*patient){failing(0, "west-1"), func(p *patient) { p.seen.PassingFrom = []forestall.NodeID{"east-2"} }}, "", ""},
		{"maintenance learns nothing bad", []func(*patient){failing(0, "west-1"), score(900), held}, "", ""},
		{"below clear for the hold-down heals", []func(*patient){health(forestall.HealthDegraded, 10*time.Second)}, fsm.TriggerClear, forestall.Healthy},
		{"not before", []func(*patient){health(forestall.HealthDegraded, 9*time.Second)}, "", ""},
		{"flaps make it longer", []func(*patient){health(forestall.HealthDegraded, 39*time.Second), func(p *patient) { p.Flaps = 2 }}, "", ""},
		{"and it ends", []func(*patient){health(forestall.HealthDegraded, 40*time.Second), func(p *patient) { p.Flaps = 2 }}, fsm.TriggerClear, forestall.Healthy},
		{"one score above clear in the hold-down keeps it", []func(*patient){health(forestall.HealthDegraded, time.Minute), func(p *patient) { p.score.Recent[9] = 200 }}, "", ""},
		{"an older one does not", []func(*patient){health(forestall.HealthDegraded, time.Minute), func(p *patient) { p.score.Recent[10] = 200 }}, fsm.TriggerClear, forestall.Healthy},
		{"silence makes unknown", []func(*patient){old}, fsm.TriggerExpire, forestall.Unknown},
		{"a score from the future is silence", []func(*patient){func(p *patient) { p.score.At, p.seen.At = noon.Add(3*time.Second), noon.Add(3*time.Second) }}, fsm.TriggerExpire, forestall.Unknown},
		{"probes alone are no silence", []func(*patient){func(p *patient) { p.score = nil }}, "", ""},
		{"silence does not absolve what failed", []func(*patient){old, health(forestall.HealthFailed, time.Minute)}, "", ""},
		{"a new leader's ignorance is no silence", []func(*patient){never(9 * time.Second)}, "", ""},
		{"it is when it lasts", []func(*patient){never(11 * time.Second)}, fsm.TriggerExpire, forestall.Unknown},
		{"nor where it is not known since when", []func(*patient){func(p *patient) { p.score, p.seen = nil, nil }}, "", ""},
		{"gone fails at once", []func(*patient){gone}, fsm.TriggerFail, forestall.HealthFailed},
		{"gone counts for a hot standby", []func(*patient){gone, standby}, fsm.TriggerFail, forestall.HealthFailed},
		{"a warm one may be stopped", []func(*patient){gone, standby, func(p *patient) { p.Tier = forestall.Warm }}, "", ""},
		{"gone counts in quarantine", []func(*patient){gone, phase(forestall.Quarantine), func(p *patient) { p.Role = forestall.RoleNone }}, fsm.TriggerFail, forestall.HealthFailed},
		{"and for the baseline of a rollout", []func(*patient){gone, phase(forestall.Baseline), func(p *patient) { p.Role, p.Claim = forestall.RoleNone, "op" }}, fsm.TriggerFail, forestall.HealthFailed},
		{"not under maintenance", []func(*patient){gone, held}, "", ""},
		{"nobody new gets in, and it commits for those who are in", []func(*patient){failing(time.Minute, "west-1", "east-2"), health(forestall.HealthDegraded, time.Minute), func(p *patient) { p.seen.Commits = true }}, "", ""},
		{"once is enough", []func(*patient){gone, health(forestall.HealthFailed, time.Minute)}, "", ""},
		{"an old word of it does not count", []func(*patient){gone, func(p *patient) { p.seen.At = noon.Add(-6 * time.Second) }}, "", ""},
		{"two observers for the grace fail it", []func(*patient){failing(3*time.Second, "east-2", "west-1"), health(forestall.HealthDegraded, 0)}, fsm.TriggerFail, forestall.HealthFailed},
		{"also from unknown", []func(*patient){failing(3*time.Second, "east-2", "west-1"), health(forestall.Unknown, 0)}, fsm.TriggerFail, forestall.HealthFailed},
		{"one does not", []func(*patient){failing(time.Minute, "west-1"), health(forestall.HealthDegraded, 0)}, "", ""},
		{"nor two before the grace", []func(*patient){failing(2*time.Second, "east-2", "west-1"), health(forestall.HealthDegraded, 0)}, "", ""},
		{"recovered by itself", []func(*patient){health(forestall.HealthFailed, time.Minute)}, fsm.TriggerRecover, forestall.Healthy},
		{"not within the grace", []func(*patient){health(forestall.HealthFailed, 2*time.Second)}, "", ""},
		{"recovered, and not well", []func(*patient){health(forestall.HealthFailed, time.Minute), score(450)}, fsm.TriggerRecover, forestall.HealthDegraded},
		{"not while somebody sees it fail", []func(*patient){health(forestall.HealthFailed, time.Minute), score(450), failing(time.Second, "west-1")}, "", ""},
		{"a standby that is not well stays failed", []func(*patient){health(forestall.HealthFailed, time.Minute), score(450), standby}, "", ""},
		{"not when nobody says that it runs", []func(*patient){health(forestall.HealthFailed, time.Minute), func(p *patient) { p.seen.Running = "unknown" }}, "", ""},
		{"not while an operation repairs it", []func(*patient){health(forestall.HealthFailed, time.Minute), func(p *patient) { p.Claim = "op" }}, "", ""},
		{"seen again", []func(*patient){health(forestall.Unknown, time.Second)}, fsm.TriggerRecover, forestall.Healthy},
		{"seen again, not well", []func(*patient){health(forestall.Unknown, time.Second), score(450)}, fsm.TriggerRecover, forestall.HealthDegraded},
		{"seen again, probes fail", []func(*patient){health(forestall.Unknown, time.Second), failing(0, "west-1")}, fsm.TriggerRecover, forestall.HealthDegraded},
		{"a score alone is not enough to be known", []func(*patient){health(forestall.Unknown, time.Second), func(p *patient) { p.seen = nil }}, "", ""},
		{"nor one whose writer is gone: it is just what is needed", []func(*patient){standby, func(p *patient) {
			p.adrift = true
			p.seen.Ready, p.seen.ReadyAt = false, noon.Add(-6*time.Second)
		}}, "", ""},
		{"a standby not ready for longer than readiness lasts", []func(*patient){standby, func(p *patient) { p.seen.Ready, p.seen.ReadyAt = false, noon.Add(-6*time.Second) }}, fsm.TriggerUnready, ""},
		{"not sooner", []func(*patient){standby, func(p *patient) { p.seen.Ready, p.seen.ReadyAt = false, noon.Add(-5*time.Second) }}, "", ""},
		{"nor under a new leader, which only probes have reached yet", []func(*patient){standby, func(p *patient) {
			p.seen.Ready, p.seen.Running, p.seen.ReadyAt, p.since = false, "unknown", time.Time{}, noon.Add(-9*time.Second)
		}}, "", ""},
		{"when that has listened for long, it is so", []func(*patient){standby, func(p *patient) {
			p.seen.Ready, p.seen.Running, p.seen.ReadyAt, p.since = false, "unknown", time.Time{}, noon.Add(-11*time.Second)
		}}, fsm.TriggerUnready, ""},
		{"not while an operation has it", []func(*patient){standby, func(p *patient) { p.seen.Ready, p.seen.ReadyAt, p.Claim = false, time.Time{}, "op" }}, "", ""},
		{"not under maintenance", []func(*patient){standby, held, func(p *patient) { p.seen.Ready, p.seen.ReadyAt = false, time.Time{} }}, "", ""},
		{"not a warm one", []func(*patient){standby, func(p *patient) { p.seen.Ready, p.seen.ReadyAt, p.Tier = false, time.Time{}, forestall.Warm }}, "", ""},
		{"ready again", []func(*patient){standby, phase(forestall.Provisioning)}, fsm.TriggerReady, forestall.Healthy},
		{"not yet", []func(*patient){standby, phase(forestall.Provisioning), func(p *patient) { p.seen.Ready = false }}, "", ""},
		{"not on an old proof", []func(*patient){standby, phase(forestall.Provisioning), func(p *patient) { p.seen.ReadyAt = noon.Add(-6 * time.Second) }}, "", ""},
		{"its operation says when it is provisioned", []func(*patient){phase(forestall.Provisioning), func(p *patient) { p.Role = forestall.RoleNone }}, "", ""},
		{"or activated", []func(*patient){gone, phase(forestall.Activating)}, "", ""},
		{"or retired", []func(*patient){gone, phase(forestall.Retiring)}, "", ""},
	} {
		p := well()
		for _, change := range c.changes {
			change(&p)
		}
		got, ok := p.assess()
		if ok != (c.want != "") || ok && (got.Trigger != c.want || got.Health != c.health || got.Reason == "") {
			t.Errorf("%s: got %q %q (%s), want %q %q", c.name, got.Trigger, got.Health, got.Reason, c.want, c.health)
		}
	}
}

func TestHoldDownGrowsWithFlapsUpToAPoint(t *testing.T) {
	for flaps, want := range map[int]time.Duration{0: 10 * time.Second, 1: 20 * time.Second, 5: 320 * time.Second, 60: 320 * time.Second} {
		p := well()
		p.Health, p.Flaps = forestall.HealthDegraded, flaps
		if got, _ := p.assess(); !got.HoldDown.Equal(noon.Add(want)) {
			t.Errorf("%d flaps: %s", flaps, got.HoldDown.Sub(noon))
		}
	}
}
