package reconcile

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/traffic"
	"github.com/forestall/forestall/scoring/canary"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/operation"
)

// The analysis runs five times a second on two instances that are probed once a second. The
// new one is also probed from another host.
func TestCanaryAnalysisUsesLocalMeasurements(t *testing.T) {
	old, dst := forestall.Resource{ID: "shop-1", Node: "e1"}, forestall.Resource{ID: "shop-2", Node: "e2"}
	for _, c := range []struct {
		name    string
		seconds int
		takes   time.Duration // latency of the new instance, in ms
		away    time.Duration // the same, measured from another host
		failing int           // every nth probe of the new instance fails
		times   float64       // tolerated latency ratio
		want    forestall.Judgement
		why     string
	}{
		{"too early", 20, 20, 20, 0, 0, forestall.Inconclusive, "30 of each are needed"},
		{"as good", 40, 20, 20, 0, 0, forestall.Pass, "probe work takes 20"},
		{"slow only from another host", 60, 20, 90, 0, 0, forestall.Pass, "probe work takes 20"},
		{"slower", 60, 30, 20, 0, 0, forestall.Fail, "probe work takes 30"},
		{"it fails", 60, 20, 20, 3, 0, forestall.Fail, "probes fail"},
		{"move within the latency limit", 60, 30, 20, 0, 2, forestall.Pass, "probe work takes 30"},
		{"move above the latency limit", 60, 50, 20, 0, 2, forestall.Fail, "probe work takes 50"},
	} {
		tr := newCanaryAnalysis()
		tr.maxLatencyRatio = c.times
		for tick := range 5 * c.seconds {
			second := tick / 5
			evidence := func(id forestall.ResourceID) []forestall.Evidence {
				at := noon.Add(time.Duration(second) * time.Second)
				e := func(from forestall.NodeID, ms time.Duration) forestall.Evidence {
					wobble := time.Duration((second*7+len(id)*3+int(id[5]))%5) * 10 * time.Microsecond
					return forestall.Evidence{Resource: id, Signal: "probe.work", Vantage: from, Measure: (ms*time.Millisecond + wobble).Seconds(), At: at}
				}
				if id == old.ID {
					return []forestall.Evidence{e("e1", 20)}
				}
				own := e("e2", c.takes)
				if c.failing > 0 && second%c.failing == 0 {
					own.Value = 1
				}
				forecast := own
				forecast.Signal, forecast.Measure = "probe.work.forecast", 99
				return []forestall.Evidence{own, forecast, e("w1", c.away)}
			}
			tr.addEvidence(evidence, dst, []forestall.Resource{old}, noon)
		}
		if v := tr.Judge(canary.Default()); v.Judgement != c.want || !strings.Contains(v.Why, c.why) {
			t.Errorf("%s: %s: %s", c.name, v.Judgement, v.Why)
		}
		if n := fmt.Sprint(tr.counted); strings.Contains(n, "forecast") {
			t.Errorf("%s: a forecast is counted: %s", c.name, n)
		}
	}
}

// Latency is compared with the baseline while that has as much traffic as the canary, and
// otherwise with the old instances. Errors are always compared with the old instances too.
func TestCanaryIsComparedWithBaselineOfEqualWeight(t *testing.T) {
	release := map[forestall.ResourceID]string{"shop-1": "v1", "shop-2": "v1", "shop-3": "v2", "shop-4": "v2", "shop-4-base": "v1"}
	find := func(id forestall.ResourceID) (forestall.Resource, bool) {
		return forestall.Resource{ID: id, Artifact: release[id]}, true
	}
	for _, c := range []struct {
		old, base int // weights; the new release has 25
		baseline  forestall.ResourceID
		want      string
	}{
		{50, 25, "shop-4-base", "shop-4-base"},
		{75, 0, "shop-4-base", "shop-1 shop-2"},
		{75, 0, "", "shop-1 shop-2"},
		{0, 25, "shop-4-base", "shop-4-base"},
	} {
		var route forestall.Route
		for id, weight := range map[forestall.ResourceID]int{"shop-1": c.old, "shop-2": 100, "shop-3": 100, "shop-4": 25, "shop-4-base": c.base} {
			route.Endpoints = append(route.Endpoints, forestall.Endpoint{Resource: id, Weight: weight})
		}
		names := func(all []forestall.Resource) string {
			var ids []string
			for _, r := range all {
				ids = append(ids, string(r.ID))
			}
			slices.Sort(ids)
			return strings.Join(ids, " ")
		}
		alike := comparisonSet(route, forestall.Operation{Destination: "shop-4", Baseline: c.baseline}, find)
		if names(alike) != c.want {
			t.Errorf("%+v: latency compared with %s", c, names(alike))
		}
	}
}

// The analysis runs twice a second on two routers, one of which restarts halfway.
func TestCanaryAnalysisOfMirroredRequests(t *testing.T) {
	for _, c := range []struct {
		name                  string
		seconds, rate         int // rate: mirrored requests per second and router
		takes                 float64
		failed, without, cold int // failures per ten mirrored and per ten original requests; seconds of warm-up
		want                  forestall.Judgement
		why                   string
	}{
		{"nothing was mirrored", 60, 0, 0, 0, 0, 0, forestall.Inconclusive, "0 mirrored requests of the new release and 0 of the old, 30 of each are needed"},
		{"as good", 30, 10, 0.02, 0, 0, 0, forestall.Pass, "a mirrored request takes 20ms, 20ms on the old release"},
		{"slower", 30, 10, 0.03, 0, 0, 0, forestall.Fail, "a mirrored request takes 30ms, 20ms on the old release"},
		{"slower when it has just started", 30, 10, 0.03, 0, 0, 30, forestall.Pass, "0 % of "},
		{"it fails", 30, 10, 0.02, 3, 0, 0, forestall.Fail, "mirrored requests fail, 0 % of 595"},
		{"fails as often as the old release", 30, 10, 0.02, 3, 3, 0, forestall.Pass, "mirrored requests fail, 29.9 % of 595"},
	} {
		tr, totals := newCanaryAnalysis(), [2]int{}
		tr.Errors = nil // count only the errors of mirrored requests
		routers := map[forestall.NodeID]forestall.RouterStatus{}
		for tick := range 2 * c.seconds {
			var more traffic.Counts
			for i, node := range []forestall.NodeID{"e1", "w1"} {
				if totals[i] += c.rate / 2; i == 1 && tick == c.seconds {
					totals[i] = 0
				}
				n := uint64(totals[i])
				copies := &forestall.MirrorStats{Total: n, Failed: n * uint64(c.failed) / 10, Without: n * uint64(c.without) / 10}
				for range min(totals[i], 32) {
					copies.Took, copies.Reads = append(copies.Took, c.takes), append(copies.Reads, 0.02)
				}
				before := routers[node]
				routers[node] = forestall.RouterStatus{Endpoints: []forestall.EndpointStatus{{Resource: "shop-1", Total: 99}, {Resource: "shop-2", Copies: copies}}}
				more.Add(traffic.Between(&before, new(routers[node])).Resources["shop-2"])
			}
			tr.addMirrorStats(more, routers, "shop-2", tick >= 2*c.cold)
		}
		if v := tr.Judge(canary.Default()); v.Judgement != c.want || !strings.Contains(v.Why, c.why) {
			t.Errorf("%s: %s: %s", c.name, v.Judgement, v.Why)
		}
	}
}

// A destination responds slowly while its caches are empty, which must not fail the move.
func TestDestinationIsNotComparedDuringWarmUp(t *testing.T) {
	op := forestall.Operation{ID: "move", Kind: forestall.Switchover, Group: "shop", Source: "shop-1", Destination: "shop-2", State: forestall.Running, Step: "check", RequestedBy: "ann"}
	beside := forestall.Operation{ID: "beside", Kind: forestall.PreProvision, Group: "shop", State: forestall.Running, Step: "first", RequestedBy: "ann"}
	serves := fsm.Transition{Resource: "shop-2", Trigger: fsm.TriggerActivate, Operation: "move", Epoch: 2, Role: forestall.RoleServing, Phase: forestall.Steady, Address: "10.0.0.1:2"}
	begins, now := serves, noon.Add(-time.Hour)
	begins.Role, begins.Phase, begins.ReadyAt = forestall.RoleStandby, forestall.Activating, now
	s, results, _ := fsm.New().Apply(1, fsm.Entry{At: now, Requests: []fsm.Request{{Actor: "ann", Commands: append(serving(),
		fsm.StartOperation{Operation: beside},
		fsm.AddResource{Resource: forestall.Resource{ID: "shop-2", Group: "shop", Node: "e1", Tier: forestall.Hot}, Claim: "beside"},
		fsm.Transition{Resource: "shop-2", Trigger: fsm.TriggerReady, Operation: "beside", Epoch: 2, Address: "10.0.0.1:2", ReadyAt: now},
		fsm.EndOperation{ID: "beside", State: forestall.Succeeded},
		fsm.StartOperation{Operation: op}, begins, serves,
		fsm.PutRoute{Operation: "move", Route: forestall.Route{Group: "shop", Version: 1, Epoch: 2, Endpoints: []forestall.Endpoint{
			{Resource: "shop-1", Address: "10.0.0.1:1", Weight: 90}, {Resource: "shop-2", Address: "10.0.0.1:2", Weight: 10},
		}}})}}})
	if results[0].Err != nil {
		t.Fatal(results[0].Err)
	}
	seen, err := evidence.NewStore(prometheus.NewRegistry())
	if err != nil {
		t.Fatal(err)
	}
	l := New(Config{State: func() fsm.State { return s }, Seen: seen})
	judged := func(step string, seconds int, takes float64) (v forestall.Verdict) {
		op.Step = step
		for range seconds {
			now = now.Add(time.Second)
			seen.Tick(s, now)
			seen.Report("e1", now, []forestall.Evidence{
				{Resource: "shop-1", Signal: "probe.work", Measure: 0.01, At: now, TTL: forestall.Duration(5 * time.Second), Vantage: "e1"},
				{Resource: "shop-2", Signal: "probe.work", Measure: takes, At: now, TTL: forestall.Duration(5 * time.Second), Vantage: "e1"},
			}, nil, nil)
			v = l.verdict(s, op, &operation.View{}, now)
		}
		return v
	}
	if v := judged("warm", 300, 0.05); v.Judgement == forestall.Fail {
		t.Errorf("while it warms up: %s: %s", v.Judgement, v.Why)
	}
	if v := judged("canary", 60, 0.01); v.Judgement != forestall.Pass {
		t.Errorf("when it is warm: %s: %s", v.Judgement, v.Why)
	}
	if v := judged("ramp-25", 60, 0.05); v.Judgement != forestall.Fail {
		t.Errorf("when it is slow again: %s: %s", v.Judgement, v.Why)
	}
}
