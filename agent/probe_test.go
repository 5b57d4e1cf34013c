package agent

import (
	"bytes"
	"context"
	"log/slog"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/collect"
	"github.com/forestall/forestall/agent/evidence"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/outbox"
	"github.com/forestall/forestall/agent/internal/workers"
	"github.com/forestall/forestall/probes"
)

func TestWhatIsProbedFromHereFollowsRolePhaseAndVantage(t *testing.T) {
	spec := forestall.GroupSpec{Probes: []forestall.ProbeSpec{{Name: "all", Vantage: "all"}, {Name: "own", Vantage: "own"}, {Name: "peers", Vantage: "peers"}}}
	as := func(id string, own bool, change func(*forestall.Resource)) assignment.Assigned {
		r := forestall.Resource{ID: forestall.ResourceID(id), Role: forestall.RoleServing, Phase: forestall.Steady, Address: "10.0.0.1:80"}
		change(&r)
		return assignment.Assigned{Resource: r, Spec: spec, Own: own}
	}
	a := &assignment.Assignment{Resources: []assignment.Assigned{
		as("mine", true, func(*forestall.Resource) {}),
		as("theirs", false, func(*forestall.Resource) {}),
		as("unaddressed", true, func(r *forestall.Resource) { r.Address = "" }),
		as("provisioning", true, func(r *forestall.Resource) { r.Phase = forestall.Provisioning }),
		as("fencing", true, func(r *forestall.Resource) { r.Phase = forestall.Fencing }),
		as("cold", true, func(r *forestall.Resource) { r.Role, r.Tier = forestall.RoleStandby, forestall.Cold }),
		as("hot", true, func(r *forestall.Resource) { r.Role, r.Tier = forestall.RoleStandby, forestall.Hot }),
		as("quarantine", false, func(r *forestall.Resource) { r.Role, r.Phase = forestall.RoleNone, forestall.Quarantine }),
		as("baseline", true, func(r *forestall.Resource) { r.Role, r.Phase = forestall.RoleNone, forestall.Baseline }),
		as("idle", true, func(r *forestall.Resource) { r.Role = forestall.RoleNone }),
	}}
	want := []string{"baseline all", "baseline own", "hot all", "hot own", "mine all", "mine own", "quarantine all", "quarantine peers", "theirs all", "theirs peers"}
	if diff := cmp.Diff(want, slices.Sorted(maps.Keys(probings(a)))); diff != "" {
		t.Errorf("(-want +got)\n%s", diff)
	}
}

func TestProbesWaitTheirTurnAndSayOnceThatTheyTellNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const most, all = 3, 10
		var running, peak atomic.Int32
		ran := make([]atomic.Int32, all)
		var said bytes.Buffer
		a := &Agent{
			log: slog.New(slog.NewTextHandler(&said, nil)), probing: make(chan struct{}, most),
			evidence: evidence.New(evidence.Config{Node: "n"}), outbox: outbox.New(prometheus.NewRegistry()),
			probed: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "probes"}, []string{"verdict"}),
			ends:   prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "ends"}, []string{"group", "resource", "probe"}),
			parts: Parts{Probes: map[string]probes.Probe{"slow": func(_ context.Context, t probes.Target) probes.Result {
				now := running.Add(1)
				peak.Store(max(peak.Load(), now))
				time.Sleep(500 * time.Millisecond)
				running.Add(-1)
				i, _ := strconv.Atoi(string(t.Resource))
				ran[i].Add(1)
				return probes.Result{Verdict: probes.Inconclusive, Reason: "no password"}
			}}},
		}
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		var done sync.WaitGroup
		for i := range all {
			done.Go(func() {
				a.probe(ctx, probing{Resource: forestall.ResourceID(strconv.Itoa(i)), Probe: forestall.ProbeSpec{
					Name: "p", Type: "slow", Interval: forestall.Duration(time.Second), Timeout: forestall.Duration(time.Second),
				}})
			})
		}
		done.Wait()
		if peak.Load() != most {
			t.Errorf("%d ran at a time, where %d may", peak.Load(), most)
		}
		for i := range ran {
			if n := ran[i].Load(); n < 5 { // 120 turns in 20 s, for ten
				t.Errorf("probe %d had %d turns", i, n)
			}
		}
		if n := strings.Count(said.String(), "no password"); n != all {
			t.Errorf("%d probes told %d times that they say nothing", all, n)
		}
	})
}

// A retiring resource is no longer probed when it leaves the assignment.
func TestDetectorsOfARemovedResourceAreReleased(t *testing.T) {
	a := &Agent{evidence: evidence.New(evidence.Config{})}
	a.evidence.Observe(collect.Batch{Resource: "shop-1", At: time.Now(), Samples: []collect.Sample{{Series: "cpu", Value: 1, Limit: 2}}}, forestall.GroupSpec{})
	retiring := &assignment.Assignment{Resources: []assignment.Assigned{{Resource: forestall.Resource{ID: "shop-1", Phase: forestall.Retiring}}}}
	a.assignments = storeOf(retiring)
	var probers workers.Set[probing]
	for _, next := range []*assignment.Assignment{retiring, {}} {
		a.inForce(t.Context(), next, &probers)
		if used, _ := a.evidence.CPUs("shop-1"); int(used) != len(next.Resources) {
			t.Errorf("%d resources assigned: the detector reports %v", len(next.Resources), used)
		}
	}
}
