package health

import (
	"maps"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

func TestPredictionsAreReportedPerModel(t *testing.T) {
	learned := situation.Inputs{Model: "learned/a", Shadow: 700}
	for name, c := range map[string]struct {
		change func(*assessment)
		want   map[string]int
	}{
		"single model":                        {func(*assessment) {}, map[string]int{"m": 20}},
		"shadow model":                        {func(p *assessment) { p.score.Inputs = learned }, map[string]int{"m": 20, "learned/a": 700}},
		"promoted model is scored separately": {func(p *assessment) { p.score.Permille, p.score.Inputs = 300, learned; p.score.Inputs.Without = 160 }, map[string]int{"m": 160, "learned/a": 700}},
		"standby":                             {func(p *assessment) { p.Role = forestall.RoleStandby }, nil},
		"draining":                            {func(p *assessment) { p.Phase = forestall.Draining }, nil},
		"maintenance":                         {func(p *assessment) { p.inMaintenance = true }, nil},
		"failed":                              {func(p *assessment) { p.Health = forestall.HealthFailed }, nil},
		"exited":                              {func(p *assessment) { p.seen.Running = "no" }, nil},
		"hard fault":                          {func(p *assessment) { p.score.Hard = true }, nil},
		"all probes fail":                     {func(p *assessment) { p.seen.FailingFrom, p.seen.PassingFrom = []forestall.NodeID{"west-1"}, nil }, nil},
		"no fresh score":                      {func(p *assessment) { p.score.At = fixture.Noon.Add(-6 * time.Second) }, nil},
	} {
		p := healthyAssessment()
		p.score.Model = "m"
		if c.change(&p); !maps.Equal(p.predictions(), c.want) {
			t.Errorf("%s: %v", name, p.predictions())
		}
	}
}
