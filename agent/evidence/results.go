package evidence

import "github.com/forestall/forestall/scoring/outlook"

// Results returns how the long-term forecasts have turned out, for each model in use. Former resources
// count too.
func (p *Pipeline) Results() map[outlook.Key]*outlook.Results {
	p.mu.Lock()
	defer p.mu.Unlock()
	all := map[outlook.Key]*outlook.Results{}
	for _, h := range p.histories {
		for _, l := range h.series {
			if l.Record == nil {
				continue
			}
			key := outlook.Key{Workload: h.workload, Kind: l.Kind}
			if all[key] == nil {
				all[key] = new(outlook.Results)
			}
			all[key].Add(&l.Record.Results)
		}
	}
	return all
}

// Adjust sets the models that were refitted to the fleet. All other series use the shipped ones.
func (p *Pipeline) Adjust(all map[outlook.Key]outlook.Adjustment) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, h := range p.histories {
		for _, l := range h.series {
			if a := all[outlook.Key{Workload: h.workload, Kind: l.Kind}]; a != l.Adjustment {
				l.Adjustment = a
				l.Invalidate()
			}
		}
	}
}

// inheritResults adds the results of a former resource, before its history is dropped.
func (h *histories) inheritResults(former *histories) {
	for name, old := range former.series {
		if l := h.series[name]; l != nil && old.Record != nil {
			l.Inherit(&old.Tracker)
		}
	}
}
