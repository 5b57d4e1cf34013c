package evidence

import (
	"slices"
	"testing"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/scoring/detect"
	"github.com/forestall/forestall/server/scheduler"
)

func TestRisksMergeHostAndResourceSeriesOfSameFileSystem(t *testing.T) {
	for hostSize, want := range map[float64]scheduler.Risk{
		1000: {Series: "disk.used", Alias: "host.disk.used", Permille: 500},
		5000: {Series: "host.disk.used", Permille: 500},
	} {
		r := &resource{owner: "e1"}
		r.evidence.put(forestall.Evidence{Signal: "disk.used.forecast", Vantage: "e1", Measure: 900, Limit: 1000})
		r.evidence.put(forestall.Evidence{Signal: "disk.used" + detect.OutlookSuffix, Vantage: "e1", ToLimit: &forestall.Forecast{}})
		r.evidence.put(forestall.Evidence{Signal: "host.disk.used.forecast", Vantage: "e1", Limit: hostSize})
		r.report.Score = forestall.FailureScore{Percent: 75, Horizon: 7, Why: []forestall.Contribution{
			{Signal: "host.disk.used" + detect.OutlookSuffix, Percent: 37.5}, {Signal: "memory.heap.forecast", Percent: 37.5},
		}}
		if got := r.risks(); !slices.Equal(got, []scheduler.Risk{want, {Series: "memory.heap", Permille: 500}}) {
			t.Errorf("with a host disk of %g: %+v", hostSize, got)
		}
		if disk := r.disk(); disk != (scheduler.Disk{Size: 1000, Free: 100, Growing: true}) || r.longHorizon() != 7 {
			t.Errorf("disk %+v, horizon %d", disk, r.longHorizon())
		}
	}
}

func TestScoreFlagsWorkloadApproachingItsLimit(t *testing.T) {
	for _, c := range []struct {
		signal, unit string
		cause        forestall.CauseClass
		want         bool
	}{
		{"connections.used.forecast", "count", forestall.CauseWorkload, true},
		{"memory.maxmemory.forecast", "bytes", forestall.CauseWorkload, true},
		{"memory.data.forecast", "bytes", forestall.CauseHost, false},
		{"app.latency_p99.forecast", "seconds", forestall.CauseWorkload, false},
		{"errors.rate.forecast", "ratio", forestall.CauseWorkload, false},
	} {
		s, e := newStore(t), leak(noon, 0.6)
		e.Signal, e.Unit, e.Cause, e.Measure, e.Limit = c.signal, c.unit, c.cause, 60, 100
		report(s, "east-1", noon, e)
		s.Tick(shop, noon)
		if got := s.observeAndView(shop, noon).Scores["shop-1"]; got.WorkloadLimit != c.want || got.Permille == 0 {
			t.Errorf("%s: %+v", c.signal, got)
		}
	}
}
