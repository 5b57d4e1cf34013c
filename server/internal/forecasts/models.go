package forecasts

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/series/forecastwire"
	"github.com/forestall/forestall/internal/series/history"
	"github.com/forestall/forestall/scoring/outlook"
	"github.com/forestall/forestall/server/fsm"
)

const (
	// refitEvery is how long the sums of the agents' results are reused.
	refitEvery = time.Minute
	// maxResults is the largest number of models in one agent's report.
	maxResults = 256
)

// model is the forecaster of one workload and kind of series, across the fleet.
type model struct {
	accuracy outlook.Accuracy
	outlook.Refitted
}

// validResults converts an agent's results. It leaves out those that are invalid, or from the future.
func validResults(all []*forestallpb.ForecastResults, now time.Time) map[outlook.Key]*outlook.Results {
	valid := map[outlook.Key]*outlook.Results{}
	for _, m := range all[:min(len(all), maxResults)] {
		key, r, ok := forecastwire.FromResults(m)
		if ok && slices.Contains(outlook.Kinds[:], key.Kind) && key.Workload == printable(key.Workload, 200) && r.Experience.Week <= now.Unix()/history.Week {
			valid[key] = &r
		}
	}
	return valid
}

// fleetModels refits each model to the results of all nodes. The agents hold these results, so a new
// leader arrives at the same models. The caller must not modify the map.
func (s *Store) fleetModels(now time.Time) map[outlook.Key]model {
	s.refitting.Lock()
	defer s.refitting.Unlock()
	if len(s.models) > 0 && now.Sub(s.refitted).Abs() < refitEvery {
		return s.models
	}
	sums := map[outlook.Key]*outlook.Results{}
	for _, r := range s.current(now) {
		for key, results := range r.results {
			if sums[key] == nil {
				sums[key] = new(outlook.Results)
			}
			sums[key].Add(results)
		}
	}
	s.models, s.refitted = map[outlook.Key]model{}, now
	for key, sum := range sums {
		s.models[key] = model{sum.Accuracy, outlook.Refit(sum.Experience, now.Unix())}
	}
	return s.models
}

// Adjustments returns the refitted models that have taken over, of those that a node uses. It returns
// nil while the leadership that began at since may still lack the results of other nodes.
func (s *Store) Adjustments(node forestall.NodeID, since, now time.Time) *forestallpb.ForecastAdjustments {
	if now.Sub(since) < 2*refitEvery {
		return nil
	}
	s.mu.Lock()
	used := s.reports[node].results
	s.mu.Unlock()
	all := &forestallpb.ForecastAdjustments{}
	for key := range used {
		if m := s.fleetModels(now)[key]; m.Better {
			all.Adjustments = append(all.Adjustments, forecastwire.Adjustment(key, m.Adjustment))
		}
	}
	return all
}

// Models describes the models of the hosts and of the selected groups' workloads, and sums up their accuracy.
func (s *Store) Models(fleet Fleet, q Query, now time.Time) (all []*forestallpb.ForecastModel, total *forestallpb.ForecastAccuracy) {
	selected := map[string]bool{"": true}
	restricted := q.Group != "" || q.Visible != nil
	for _, state := range []fsm.State{fleet.Local, fleet.CrossSite} {
		for g := range state.Groups() {
			if restricted && q.includes(state, g.Spec.ID) {
				selected[cmp.Or(g.Spec.Workload, g.Spec.Driver)] = true
			}
		}
	}
	var sum outlook.Accuracy
	models := s.fleetModels(now)
	for _, key := range slices.SortedFunc(maps.Keys(models), outlook.Key.Compare) {
		if m := models[key]; !restricted || selected[key.Workload] {
			sum.Add(m.accuracy)
			all = append(all, &forestallpb.ForecastModel{
				Workload: key.Workload, Kind: string(key.Kind), Accuracy: forecastwire.Accuracy(m.accuracy),
				Status: m.Status(), FittedTrials: uint32(m.Fitted), TestedTrials: uint32(m.Tested), Gain: m.Gain,
			})
		}
	}
	return all, forecastwire.Accuracy(sum)
}
