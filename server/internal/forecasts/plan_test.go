package forecasts

import (
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler"
)

func TestForecastPlanListsRemedyAndOmitsMoveToFullDisk(t *testing.T) {
	const gib = 1 << 30
	for want, c := range map[string]struct {
		command bool
		free    int64
	}{
		"provision a standby, then switch over":                             {false, 500 * gib},
		"alert only: after a copy of 90 GiB, w would have 10 GiB free":      {false, 100 * gib},
		"run the command for disk; if the risk remains, provision a stand":  {true, 500 * gib},
		"run the command for disk; no move follows: after a copy of 90 GiB": {true, 100 * gib},
	} {
		l := newLeader(t, 1)
		g, _ := l.state.Group("g0")
		g.Spec.Policy.Autonomy = forestall.Auto
		if c.command {
			g.Spec.Remedies = []forestall.RemedySpec{{Signal: "disk", Command: []string{"grow"}}}
		}
		l.apply(fsm.PutGroup{Spec: g.Spec})
		view := func(fsm.State, forestall.GroupID, time.Time) scheduler.View {
			return scheduler.View{
				Scores: map[forestall.ResourceID]scheduler.Score{"g0-1": {Disk: scheduler.Disk{Size: 100 * gib, Free: 10 * gib}}},
				Seen:   map[forestall.ResourceID]scheduler.Observation{"g0-1": {DataSize: 90 * gib}},
				Nodes:  map[forestall.NodeID]scheduler.NodeObservation{"w": {Alive: true, Connected: true, DiskFree: c.free}},
			}
		}
		f := l.disk(90*gib, 48*time.Hour, 0.9)
		f.Limit = 100 * gib
		got := plan(l.state, view, f, l.state.ResourcesOf("g0"), l.now)
		if moves := c.free > 100*gib; !strings.HasPrefix(got.GetSummary(), want) || (got.GetMoveAt() != nil) != moves || got.GetAutomatic() != moves {
			t.Errorf("got %v, want %q", got, want)
		}
	}
}

func TestImminentLimitPagesUnlessThePlannerWillMove(t *testing.T) {
	hold := func(mode forestall.Mode, scope forestall.ScopeKind, name string, lasts time.Duration) func(*leaderFixture, *forestall.Policy) {
		return func(l *leaderFixture, _ *forestall.Policy) {
			h := forestall.Hold{Mode: mode, Scope: scope, Name: name, Actor: "ann", Reason: "freeze", Since: l.now}
			if lasts > 0 {
				h.Until = l.now.Add(lasts)
			}
			l.apply(fsm.SetHold{Hold: h})
		}
	}
	for name, c := range map[string]struct {
		change func(*leaderFixture, *forestall.Policy)
		plan   string
	}{
		"nothing is in the way":        {func(*leaderFixture, *forestall.Policy) {}, ""},
		"kill switch":                  {hold(forestall.Kill, forestall.ScopeFleet, "", 0), "alert only: blocked by guard hold"},
		"pause":                        {hold(forestall.Pause, forestall.ScopeGroup, "g0", 0), "alert only: blocked by guard hold"},
		"pause that ends in time":      {hold(forestall.Pause, forestall.ScopeGroup, "g0", time.Hour), ""},
		"pause that ends too late":     {hold(forestall.Pause, forestall.ScopeGroup, "g0", 170*time.Minute), "alert only: blocked by guard hold"},
		"maintenance of the only host": {hold(forestall.Maintenance, forestall.ScopeNode, "w", 0), "alert only: blocked by guard destination-capacity"},
		"the standby is only recommended": {func(_ *leaderFixture, p *forestall.Policy) {
			p.Autonomy, p.AutonomyFor = forestall.Recommend, map[forestall.OperationKind]forestall.Autonomy{forestall.Switchover: forestall.Auto}
		}, "recommend to provision a standby, then switch over"},
		"a window opens in time": {func(_ *leaderFixture, p *forestall.Policy) {
			p.Windows = []forestall.Window{{Start: "13:00", End: "14:00"}}
		}, ""},
		"no window opens in time": {func(_ *leaderFixture, p *forestall.Policy) {
			p.Windows = []forestall.Window{{Start: "22:00", End: "23:00"}}
		}, "alert only: blocked by guard window"},
		"a dependent group is paused": {func(l *leaderFixture, p *forestall.Policy) {
			other, _ := l.state.Group("g1")
			other.Spec.DependsOn, other.Spec.Policy = []forestall.GroupID{"g0"}, *p
			l.apply(fsm.PutGroup{Spec: other.Spec})
			hold(forestall.Pause, forestall.ScopeGroup, "g1", 0)(l, p)
		}, "alert only: blocked by guard unit: g1 could not follow"},
		"a dependent group can follow": {func(l *leaderFixture, p *forestall.Policy) {
			other, _ := l.state.Group("g1")
			other.Spec.DependsOn, other.Spec.Policy = []forestall.GroupID{"g0"}, *p
			l.apply(fsm.PutGroup{Spec: other.Spec})
		}, ""},
	} {
		t.Run(name, func(t *testing.T) {
			l := newLeader(t, 2)
			g, _ := l.state.Group("g0")
			g.Spec.Policy.Autonomy = forestall.Auto
			c.change(l, &g.Spec.Policy)
			l.apply(fsm.PutGroup{Spec: g.Spec})
			l.report("n0", l.disk(50, 3*time.Hour, 0.9))
			if c.plan == "" {
				l.want(updateEvery, AlertForecast)
				return
			}
			l.want(updateEvery, AlertForecast, AlertImminent)
			if got := l.state.Alerts()[0].Summary; !strings.Contains(got, "Plan: "+c.plan) {
				t.Errorf("got %q, want the plan %q", got, c.plan)
			}
		})
	}
}
