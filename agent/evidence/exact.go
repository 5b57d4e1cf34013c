package evidence

import (
	"github.com/forestall/forestall/agent/collect"
	"github.com/forestall/forestall/scoring/detect"
)

// anchor sets the zero point from which an exact counter, such as a database sequence, is
// measured. Without it, the last thousand of two billion values would go unnoticed, because
// the detectors ignore changes below a fixed share of the limit. anchor resets the detectors
// if the counter was reset, its limit changed, or it skipped 99 % of its remaining range.
func (s *series) anchor(next *collect.Sample) {
	last := &s.sample
	skipped := next.Value < next.Limit && next.Limit-next.Value < (last.Limit-last.Value)/100
	if !s.at.IsZero() && next.Value >= last.Value && next.Limit == last.Limit && !skipped {
		return
	}
	s.trend, s.course, s.zero = nil, detect.Course{}, 0
	if next.Value < next.Limit {
		s.zero = next.Value
	}
}
