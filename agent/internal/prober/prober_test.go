package prober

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

	"github.com/forestall/forestall/agent/evidence"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/probes"
)

func TestProbeSelectionDependsOnRolePhaseAndVantage(t *testing.T) {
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
	if diff := cmp.Diff(want, slices.Sorted(maps.Keys(jobsOf(a)))); diff != "" {
		t.Errorf("(-want +got)\n%s", diff)
	}
}

func TestProbesRespectConcurrencyLimitAndLogInconclusiveOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit, all = 3, 10
		var running, peak atomic.Int32
		ran := make([]atomic.Int32, all)
		var logged bytes.Buffer
		pr := New(Config{
			Log: slog.New(slog.NewTextHandler(&logged, nil)), Metrics: prometheus.NewRegistry(),
			Pipeline: evidence.New(evidence.Config{Node: "n"}), Report: func(...forestall.Evidence) {},
			Permit: func(forestall.GroupSpec, forestall.ProbeSpec) error { return nil },
			Probes: map[string]probes.Probe{"slow": func(_ context.Context, t probes.Target) probes.Result {
				now := running.Add(1)
				peak.Store(max(peak.Load(), now))
				time.Sleep(500 * time.Millisecond)
				running.Add(-1)
				i, _ := strconv.Atoi(string(t.Resource))
				ran[i].Add(1)
				return probes.Result{Verdict: probes.Inconclusive, Reason: "no password"}
			}},
		})
		pr.slots = make(chan struct{}, limit)
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		var done sync.WaitGroup
		for i := range all {
			done.Go(func() {
				pr.probe(ctx, job{Resource: forestall.ResourceID(strconv.Itoa(i)), Probe: forestall.ProbeSpec{
					Name: "p", Type: "slow", Interval: forestall.Duration(time.Second), Timeout: forestall.Duration(time.Second),
				}})
			})
		}
		done.Wait()
		if peak.Load() != limit {
			t.Errorf("%d probes ran concurrently, want %d", peak.Load(), limit)
		}
		for i := range ran {
			if n := ran[i].Load(); n < 5 { // ten probes share 120 runs in 20 s
				t.Errorf("probe %d ran %d times", i, n)
			}
		}
		if n := strings.Count(logged.String(), "no password"); n != all {
			t.Errorf("%d inconclusive probes logged %d warnings", all, n)
		}
	})
}

func TestFailureReportsWhetherTheProbeHasPassedBefore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		verdicts := []probes.Verdict{probes.Fail, probes.Fail, probes.Pass, probes.Fail, probes.Fail}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var got []bool
		New(Config{
			Metrics: prometheus.NewRegistry(), Pipeline: evidence.New(evidence.Config{Node: "n"}),
			Permit: func(forestall.GroupSpec, forestall.ProbeSpec) error { return nil },
			Probes: map[string]probes.Probe{"tcp": func(context.Context, probes.Target) probes.Result {
				return probes.Result{Verdict: verdicts[len(got)]}
			}},
			Report: func(found ...forestall.Evidence) {
				if got = append(got, verdictOnly(found, "p")[0].PassedBefore); len(got) == len(verdicts) {
					cancel()
				}
			},
		}).probe(ctx, job{Resource: "db-1", Probe: forestall.ProbeSpec{Name: "p", Type: "tcp"}})
		if want := []bool{false, false, false, true, true}; !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	})
}

func TestPassReportsTheLostConnectionBeforeIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pass := probes.Result{Verdict: probes.Pass}
		refused := probes.Result{Verdict: probes.Fail, Failure: forestall.ProbeRefused}
		lost := probes.Result{Verdict: probes.Fail, Failure: forestall.ProbeNoConnection}
		results := []probes.Result{refused, pass, lost, pass, pass}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		var got []forestall.ProbeFailure
		New(Config{
			Metrics: prometheus.NewRegistry(), Pipeline: evidence.New(evidence.Config{Node: "n"}),
			Permit: func(forestall.GroupSpec, forestall.ProbeSpec) error { return nil },
			Probes: map[string]probes.Probe{"tcp": func(context.Context, probes.Target) probes.Result { return results[len(got)] }},
			Report: func(found ...forestall.Evidence) {
				if got = append(got, verdictOnly(found, "p")[0].Failure); len(got) == len(results) {
					cancel()
				}
			},
		}).probe(ctx, job{Resource: "db-1", Probe: forestall.ProbeSpec{Name: "p", Type: "tcp"}})
		if want := []forestall.ProbeFailure{forestall.ProbeRefused, "", forestall.ProbeNoConnection, forestall.ProbeReconnected, ""}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

func TestProbeThatCannotRunIsReportedAsInconclusive(t *testing.T) {
	for _, kind := range []string{"unsupported", "forbidden", "blocked"} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
			defer cancel()
			var runs atomic.Int32
			block := func(context.Context, probes.Target) probes.Result {
				runs.Add(1)
				<-ctx.Done()
				return probes.Result{Verdict: probes.Fail}
			}
			var got []forestall.Evidence
			New(Config{
				Log: slog.New(slog.DiscardHandler), Metrics: prometheus.NewRegistry(), Pipeline: evidence.New(evidence.Config{Node: "n"}),
				Permit: func(_ forestall.GroupSpec, p forestall.ProbeSpec) error {
					return map[string]error{"forbidden": forestall.ErrRefused}[p.Type]
				},
				Probes: map[string]probes.Probe{"forbidden": block, "blocked": block},
				Report: func(found ...forestall.Evidence) { got = append(got, found...) },
			}).probe(ctx, job{Resource: "db-1", CrossSite: "far.east", Probe: forestall.ProbeSpec{Name: "p", Type: kind, Interval: forestall.Duration(time.Second)}})
			if len(got) < 10 || slices.ContainsFunc(got, func(e forestall.Evidence) bool { return e.Failure != forestall.ProbeInconclusive || e.Reason == "" }) {
				t.Errorf("%s: reported %+v", kind, got)
			}
			if want := map[string]int32{"blocked": 1}[kind]; runs.Load() != want {
				t.Errorf("%s: ran %d times, want %d", kind, runs.Load(), want)
			}
		})
	}
}
