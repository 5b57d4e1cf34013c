package evidence

import (
	"slices"
	"testing"

	"github.com/forestall/forestall/api/forestall"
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

// A replica's probe is inconclusive once its primary is down, so no later result replaces a failure
// from the time when the replica was stopped.
func TestProbeFailuresFromBeforeRejoinAreDiscarded(t *testing.T) {
	s := newStore(t)
	report(s, "east-1", at(1), probe(at(1), 1))
	rejoined := state{resources: []forestall.Resource{{
		ID: "shop-1", Group: "shop", Node: "east-1", Role: forestall.RoleStandby, Tier: forestall.Hot, Phase: forestall.Steady, PhaseSince: at(2),
	}}}
	timedOut := probe(at(3), 1)
	timedOut.Measure, timedOut.Unit = 2, "seconds"
	for _, step := range []struct {
		name     string
		reported []forestall.Evidence
		want     []forestall.NodeID
	}{
		{"result from before the rejoin", nil, nil},
		{"late report", []forestall.Evidence{probe(at(1), 1)}, nil},
		{"probe that began before the rejoin", []forestall.Evidence{timedOut}, nil},
		{"new failure", []forestall.Evidence{probe(at(3), 1)}, []forestall.NodeID{"west-1"}},
	} {
		report(s, "west-1", at(3), step.reported...)
		s.Tick(rejoined, at(3))
		seen := s.observeAndView(rejoined, at(3)).Seen["shop-1"]
		if !slices.Equal(seen.FailingFrom, step.want) || seen.FailingSince.IsZero() != (step.want == nil) {
			t.Errorf("%s: failing from %v since %v, want %v", step.name, seen.FailingFrom, seen.FailingSince, step.want)
		}
	}
}
