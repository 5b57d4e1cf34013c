package outlook

import "github.com/forestall/forestall/internal/series/history"

// longestLapse is the longest that a forecast keeps its dates after it has become unlikely. Growth
// that follows the load pauses for a night.
const longestLapse = 14 * history.Hour

// moment is the time, usage and limit at which a forecast was made.
type moment struct {
	at           int64
	value, limit float64
}

// relieved reports whether usage has dropped or the limit has grown significantly since m, as after a
// clean-up or a volume resize.
func (m moment) relieved(now moment) bool {
	return m.value-now.value > m.largeChange() || now.limit > (1+noise)*m.limit
}

func (m moment) largeChange() float64 { return 0.1*(m.limit-m.value) + noise*m.limit }

// confirmed is the latest forecast that had dates of its own.
type confirmed struct {
	forecast Forecast
	moment
}

// bridge keeps a forecast's alert from flapping. It returns f, but with the last confirmed dates while
// noise or a pause hides the growth. These are postponed by the length of the pause, and the confidence
// is enough to keep an alert but not to raise one. A drop in usage or a higher limit ends that at once.
func (c *confirmed) bridge(f Forecast, now moment, h *history.Series) Forecast {
	lapse, last := now.at-c.at, c.forecast
	if f.Confidence > 0 || last.Confidence == 0 || lapse < 0 || lapse > min(last.Lasted, longestLapse) || c.relieved(now) {
		// Only a drop from a lasting level is a relief, however gradual it is.
		if now.value = float64(h.RangeSince(now.at - min(f.Lasted/8, 3*history.Hour)).Low); last.Confidence > 0 {
			now.value = max(now.value, c.value)
		}
		*c = confirmed{f, now}
		return f
	}
	last.Earliest, last.Expected, last.Latest = last.Earliest+lapse, last.Expected+lapse, last.Latest+lapse
	last.Confidence, last.Risks = leastConfidence, f.Risks
	return last
}

// vagueFor is how long a vague forecast must have been likely before it counts as such. Erratic usage
// often looks like growth for a moment, and a clean-up in progress like uneven growth.
const vagueFor = history.Hour

// debounce returns f, but with the least confidence while it is new, and vague or barely likely. It has
// no effect on the first forecast of a history, and on one after a gap.
func (t *Tracker) debounce(f Forecast, now int64) Forecast {
	weak := f.vague(now) || f.Confidence < 0.5 && f.Earliest-now > 6*vagueFor
	switch {
	case f.Confidence == 0, f.Confidence < Likely && now < t.unlikelyAt+vagueFor:
		t.unlikelyAt = now
	case now < t.unlikelyAt, now > t.unlikelyAt && !weak:
		t.unlikelyAt = 0
	case now < t.unlikelyAt+vagueFor && weak:
		f.Confidence = leastConfidence
	}
	return f
}
