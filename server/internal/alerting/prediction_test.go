package alerting

import (
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/problem"
	"github.com/forestall/forestall/server/internal/statetest"
	"github.com/forestall/forestall/server/scheduler"
)

func TestFailureNotAvertedAlert(t *testing.T) {
	for name, tt := range map[string]struct {
		class    string
		permille int
		cause    forestall.CauseClass
		age      time.Duration
		fires    bool
	}{
		"no standby":          {"prepared", 900, forestall.CauseHost, 0, true},
		"blocked by a guard":  {"risk-move", 900, forestall.CauseHost, 0, true},
		"moving cannot help":  {"workload", 900, forestall.CauseWorkload, 0, true},
		"standby is too slow": {"too-late", 500, forestall.CauseHost, 0, true},
		"below activate":      {"prepared", 500, forestall.CauseHost, 0, false},
		"move is recommended": {"recommend-switchover", 900, forestall.CauseHost, 0, false},
		"network path":        {"path", 900, forestall.CausePath, 0, false},
		"stale score":         {"stale", 900, forestall.CauseHost, time.Minute, false},
	} {
		p := ruleInput{state: statetest.Build(t, statetest.Serving()...), now: statetest.Noon, decisions: []forestall.Decision{{Group: "shop", Class: tt.class}}}
		p.view.Scores = map[forestall.ResourceID]scheduler.Score{"shop-1": {Permille: tt.permille, Cause: tt.cause, At: statetest.Noon.Add(-tt.age)}}
		if got := p.predictionAlerts(); (len(got) == 1) != tt.fires {
			t.Errorf("%s: %v", name, got)
		}
	}
}

func TestFailureNotAvertedGivesTheTimeLeft(t *testing.T) {
	in := ruleInput{state: statetest.Build(t, statetest.Serving()...), now: statetest.Noon}
	in.view.Scores = map[forestall.ResourceID]scheduler.Score{"shop-1": {Permille: 900, Cause: forestall.CauseWorkload, At: in.now}}
	in.risk = func(r *forestall.Resource, _ forestall.Policy) (problem.Problem, bool) {
		left := forestall.Duration(2 * time.Minute)
		when := &forestall.Forecast{Lower: left, Median: left, Upper: left}
		return problem.Problem{Kind: problem.Forecast, Subject: string(r.ID), Name: "connections.used", Value: 80, Limit: 100, When: when}, true
	}
	if got := in.notAverted(forestall.Decision{Group: "shop", Class: "workload"}); !strings.Contains(got, "in about 2 min; no move") {
		t.Errorf("got %q", got)
	}
}

func TestFailureNotAvertedNeedsALastingRiskAndDoesNotFlap(t *testing.T) {
	for name, tt := range map[string]struct {
		scores []int // each lasts 7 s
		alerts int
	}{
		"a pool fills and levels off": {[]int{860, 100, 100, 100}, 0},
		"a leak with a noisy slope":   {[]int{830, 600, 380, 850, 700, 380, 950}, 1},
	} {
		in := ruleInput{state: statetest.Build(t, statetest.Serving()...), now: statetest.Noon}
		var firing []forestall.Alert
		raised := 0
		for second := range 7 * len(tt.scores) {
			score, class := tt.scores[second/7], "workload"
			if score < 400 {
				class = "steady"
			}
			in.now, in.decisions = in.now.Add(time.Second), []forestall.Decision{{Group: "shop", Class: class}}
			in.view.Scores = map[forestall.ResourceID]scheduler.Score{"shop-1": {Permille: score, Cause: forestall.CauseWorkload, At: in.now}}
			before := len(firing)
			firing, in.held = sustained(in.predictionAlerts(), in.held, in.now, func(forestall.Alert) time.Duration { return 0 })
			raised += max(0, len(firing)-before)
		}
		if raised != tt.alerts {
			t.Errorf("%s: %d alerts, want %d", name, raised, tt.alerts)
		}
	}
}
