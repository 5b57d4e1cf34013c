package health

import (
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/fixture"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

func TestRemedyResultDependsOnRemainingRisk(t *testing.T) {
	for name, c := range map[string]struct {
		kind   forestall.RemedyKind
		age    time.Duration
		series string
		score  int
		want   forestall.RemedyResult
	}{
		"command, too early":          {forestall.RemedyCommand, 30 * time.Second, "memory.heap", 900, forestall.RemedyPending},
		"command, risk remains":       {forestall.RemedyCommand, time.Minute, "memory.heap", 450, forestall.RemedyIneffective},
		"command, another risk":       {forestall.RemedyCommand, time.Minute, "files.open", 900, forestall.RemedyCured},
		"move, still observed":        {forestall.RemedyNewProcess, 59 * time.Minute, "memory.heap", 0, forestall.RemedyPending},
		"move, risk is back":          {forestall.RemedyNewProcess, 10 * time.Minute, "memory.heap", 900, forestall.RemedyIneffective},
		"move, risk stayed away":      {forestall.RemedyNewProcess, time.Hour, "memory.heap", 100, forestall.RemedyCured},
		"move, risk is rising slowly": {forestall.RemedyNewProcess, time.Hour, "memory.heap", 500, forestall.RemedyUnknown},
	} {
		m := fixture.ActiveMember("shop-2", "west", c.score)
		m.Score.Risks = []situation.Risk{{Series: c.series, Permille: c.score}}
		p := assessment{Resource: m.Resource, score: m.Score, policy: forestall.GroupSpec{}.WithDefaults().Policy, now: fixture.Noon}
		if got, why := p.evaluateRemedy(forestall.RemedyAttempt{Signal: "memory.heap", Remedy: c.kind, At: fixture.Noon.Add(-c.age)}); got != c.want {
			t.Errorf("%s: got %s (%s), want %s", name, got, why, c.want)
		}
	}
}
