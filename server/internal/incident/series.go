package incident

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/diagnosis"
	"github.com/forestall/forestall/server/internal/history"
)

// sample is one interval of the history.
type sample struct {
	period
	value float64
}

// samples adds up the selected series, oldest first. Each time comes from the finest resolution that has data for it
// or for an earlier time.
func (r *record) samples(selects func(history.Series) bool) (all []sample) {
	for _, resolution := range r.History {
		sums, step := map[uint32]float64{}, time.Duration(0)
		for _, s := range resolution {
			for i := 0; selects(s) && i < len(s.Times); i++ {
				sums[s.Times[i]], step = sums[s.Times[i]]+float64(s.Values[i]), s.Step
			}
		}
		var earlier []sample
		for _, t := range slices.Sorted(maps.Keys(sums)) {
			from := time.Unix(int64(t), 0).UTC()
			if to := from.Add(step); len(all) == 0 || !to.After(all[0].from) {
				earlier = append(earlier, sample{period{from: from, to: to}, sums[t]})
			}
		}
		all = append(earlier, all...)
	}
	return all
}

func signal(name string) func(history.Series) bool {
	return func(s history.Series) bool { return s.Signal == name }
}

// counted names what the routers count as a request.
func (r *record) counted() string {
	if diagnosis.CountsRequests(&r.Group) {
		return "requests"
	}
	return "new connections"
}

// addScores adds the times at which a Failure Score rose to the threshold for a standby.
func (r *record) addScores() {
	resources := map[string]bool{}
	for _, s := range slices.Concat(r.History...) {
		if s.Signal == history.Score {
			resources[s.Resource] = true
		}
	}
	threshold := r.Group.Spec.WithDefaults().Policy.PreProvision
	for _, id := range slices.Sorted(maps.Keys(resources)) {
		var raised []period
		for _, s := range r.samples(func(s history.Series) bool { return s.Signal == history.Score && s.Resource == id }) {
			switch n := len(raised); {
			case s.value < float64(threshold):
			case n > 0 && raised[n-1].covers(s.from, quietFor):
				raised[n-1].to = s.to
			default:
				raised = append(raised, period{s.from, s.to, precedes})
				r.add(entry{at: s.from, kind: "warning", severity: warning, text: fmt.Sprintf("The Failure Score of %s rose to %.0f", id, s.value)})
			}
		}
		r.periods = append(r.periods, raised...)
		r.atRisk[forestall.ResourceID(id)] = len(raised) > 0 && raised[len(raised)-1].covers(r.Now, 2*history.Step)
	}
}
