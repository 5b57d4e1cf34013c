package evidence

import (
	"testing"

	"github.com/forestall/forestall"
)

func TestStoppedStandbyIsNotReportedAsCrashedAfterActivation(t *testing.T) {
	r := resource{evidence: set{{Signal: "probe.page", Value: 1}}}
	standby := forestall.Resource{Role: forestall.RoleStandby, Tier: forestall.Warm, Phase: forestall.Steady}
	active := forestall.Resource{Role: forestall.RoleServing, Phase: forestall.Steady, PhaseSince: at(5)}
	for _, step := range []struct {
		name     string
		state    forestall.Resource
		observed int
		want     string
	}{
		{"standby", standby, 4, "no"},
		{"activated, and the agent's clock is ahead", active, 6, "unknown"},
		{"late report", active, 4, "unknown"},
		{"crash", active, 7, "no"},
	} {
		r.observed = forestall.Observed{Running: "no", At: at(step.observed)}
		if r.discardStopped(step.state); r.observed.Running != step.want || len(r.evidence) > 0 {
			t.Errorf("%s: running %q, want %q; evidence %v", step.name, r.observed.Running, step.want, r.evidence)
		}
	}
}
