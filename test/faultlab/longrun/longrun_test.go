package longrun

import (
	"slices"
	"testing"
	"time"

	"github.com/forestall/forestall/scoring/consolidate"
)

func TestRunsAreHealthyUntilTheirFault(t *testing.T) {
	for _, heldOut := range []bool{false, true} {
		for _, r := range Runs(heldOut, 1) {
			for h := r.Start; h < r.Onset; h += 0.25 {
				if v := r.value(h); !(v > 0 && v < 98) {
					t.Fatalf("%s is at %.1f after %.1f h", r.Name, v, h-r.Start)
				}
			}
			if r.Fails() && (r.End <= r.Onset || r.End >= longest) {
				t.Errorf("%s: onset at %.0f h, failure at %.0f h", r.Name, r.Onset, r.End)
			}
		}
	}
}

func TestReferenceRulesWarnAtDocumentedLeadTime(t *testing.T) {
	for i, r := range []rule{new(mixin), new(netdata)} {
		var values []float64
		for len(values) == 0 || !r.firing(values) && len(values) < 6000 {
			values = append(values, 50+float64(len(values))/120) // full after 100 h
		}
		// The mixin's condition must hold for an hour. Netdata divides 50 minutes of growth by an hour.
		if left, want := 100-float64(len(values))/60, []float64{23, 6.8}[i]; left < want-0.2 || left > want+0.2 {
			t.Errorf("%s warns %.1f h ahead, want %.1f", Methods[1+i], left, want)
		}
	}
}

// replayed replays three healthy days of a usage pattern followed by a three-day fault, and
// returns the summary.
func replayed(t *testing.T, pattern, growth string, step time.Duration) (s Summary) {
	t.Helper()
	scorer, err := consolidate.ShippedScorer()
	if err != nil {
		t.Fatal(err)
	}
	r := newRun(Patterns[slices.IndexFunc(Patterns, func(p Pattern) bool { return p.Name == pattern })],
		Growths[slices.IndexFunc(Growths, func(g Growth) bool { return g.Name == growth })], 3*day, 1)
	r.Start, r.agentRestarts = max(r.Start, r.Onset-3*day), []float64{r.End - 4}
	trace, err := r.Replay(scorer, nil, step)
	if err != nil {
		t.Fatal(err)
	}
	s.Add(trace)
	return s
}

func TestSlowFaultIsAvertedDespiteAgentRestart(t *testing.T) {
	var leads []float64
	for _, step := range []time.Duration{10 * time.Second, time.Minute} {
		s := replayed(t, "steady disk", "linear", step)
		if len(s.Moves[1]) != 1 || s.Standbys[1] != 1 || s.Timely != 1 {
			t.Fatalf("step %s: %+v", step, s)
		}
		leads = append(leads, s.Moves[1][0])
	}
	if slices.Max(leads) > 1.25*slices.Min(leads) || slices.Max(leads) > 3 {
		t.Errorf("lead times of %.1f h", leads)
	}
}

func TestBurstyDiskGrowthProvisionsOnlyOneStandby(t *testing.T) {
	if s := replayed(t, "steady disk", "bursts", time.Minute); len(s.Moves[1]) != 1 || s.Standbys[1] != 1 {
		t.Errorf("moves %.1f h ahead, with %d standbys", s.Moves[1], s.Standbys[1])
	}
}
