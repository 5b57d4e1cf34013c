package evidence

import (
	"fmt"
	"testing"
	"time"

	"github.com/forestall/forestall/agent/collect"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/scoring/outlook"
)

func TestOnlyTheLatestFormerResourcesKeepTheirHistory(t *testing.T) {
	const resources = 3 * maxFormer
	p, at := New(Config{}), time.Unix(1.8e9, 0)
	for i := range resources {
		id := fmt.Sprint("job-", i)
		for range 2 {
			at = at.Add(time.Hour)
			p.Observe(collect.Batch{Resource: forestall.ResourceID(id), At: at, Samples: []collect.Sample{{Series: "disk.used", Value: 1, Limit: 100, Role: collect.RoleUsage}}}, forestall.GroupSpec{ID: forestall.GroupID(id)})
		}
	}
	kept := p.Histories()
	if oldest := forestall.ResourceID(fmt.Sprint("job-", resources-1-maxFormer)); len(kept) != maxFormer+1 || kept[oldest].IsZero() {
		t.Errorf("kept %d histories, want the current one and %d from %s on", len(kept), maxFormer, oldest)
	}
}

func TestResultsSurviveARestartAndFollowTheGroup(t *testing.T) {
	spec, at := forestall.GroupSpec{ID: "shop", Driver: "process", Workload: "jvm"}, time.Unix(1.8e9, 0)
	key, value := outlook.Key{Workload: "jvm", Kind: outlook.Memory}, 100.0
	grow := func(p *Pipeline, id forestall.ResourceID, rows int) Forecast {
		for range rows {
			at, value = at.Add(10*time.Minute), value+0.5
			p.Observe(collect.Batch{Resource: id, At: at, Samples: []collect.Sample{{Series: "memory.rss", Value: value, Limit: 400, Role: collect.RoleUsage}}}, spec)
		}
		return p.Forecasts(at)[0]
	}
	first := New(Config{})
	grow(first, "shop-1", 300)
	want := first.Results()[key]
	if want == nil || want.Accuracy.Covered == 0 {
		t.Fatalf("results %+v", first.Results())
	}

	p := New(Config{})
	data, err := first.SaveHistory("shop-1")
	if err == nil {
		err = p.LoadHistory(data)
	}
	if got := p.Results()[key]; err != nil || got == nil || *got != *want {
		t.Fatalf("after a restart: %+v, %v; want %+v", got, err, want)
	}
	before := grow(p, "shop-2", 4)
	if got := p.Results()[key]; len(p.Histories()) != 1 || got.Accuracy.Covered != want.Accuracy.Covered {
		t.Errorf("the next instance has %+v, want %+v", got.Accuracy, want.Accuracy)
	}

	p.Adjust(map[outlook.Key]outlook.Adjustment{key: {Shifts: [5]float64{-2, -2, -2, -2, -2}}})
	if after := grow(p, "shop-2", 4); after.Risks[1] > before.Risks[1]-0.15 {
		t.Errorf("a refitted model changed the risks from %.2f to %.2f", before.Risks, after.Risks)
	}
}
