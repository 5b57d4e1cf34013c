package scheduler

import (
	"maps"
	"testing"
	"time"

	"github.com/forestall/forestall"
)

func TestEachModelSpeaksForItself(t *testing.T) {
	learned := Inputs{Model: "learned/a", Shadow: 700}
	for name, c := range map[string]struct {
		change func(*patient)
		want   map[string]int
	}{
		"one alone":                       {func(*patient) {}, map[string]int{"m": 20}},
		"one in shadow":                   {func(p *patient) { p.score.Inputs = learned }, map[string]int{"m": 20, "learned/a": 700}},
		"what a promoted one adds is its": {func(p *patient) { p.score.Permille, p.score.Inputs = 300, learned; p.score.Inputs.Without = 160 }, map[string]int{"m": 160, "learned/a": 700}},
		"a standby carries nothing":       {func(p *patient) { p.Role = forestall.RoleStandby }, nil},
		"work on it":                      {func(p *patient) { p.Phase = forestall.Draining }, nil},
		"maintenance":                     {func(p *patient) { p.upheld = true }, nil},
		"it has failed":                   {func(p *patient) { p.Health = forestall.HealthFailed }, nil},
		"its processes are gone":          {func(p *patient) { p.seen.Running = "no" }, nil},
		"a fact":                          {func(p *patient) { p.score.Hard = true }, nil},
		"all see it fail":                 {func(p *patient) { p.seen.FailingFrom, p.seen.PassingFrom = []forestall.NodeID{"west-1"}, nil }, nil},
		"no fresh score":                  {func(p *patient) { p.score.At = noon.Add(-6 * time.Second) }, nil},
	} {
		p := well()
		p.score.Model = "m"
		if c.change(&p); !maps.Equal(p.foretold(), c.want) {
			t.Errorf("%s: %v", name, p.foretold())
		}
	}
}
