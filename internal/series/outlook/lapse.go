package outlook

import "github.com/forestall/forestall/internal/series/history"

const (
	// briefLapse is how long a distant forecast keeps its confidence without a trend.
	briefLapse = 30 * history.Minute
	// longestLapse limits how long any forecast outlives its trend.
	longestLapse = 3 * history.Hour
)

// confirmed is the latest forecast that rested on a trend or a cycle, and the state at that time.
type confirmed struct {
	forecast     Forecast
	at           int64
	value, limit float64
}

// bridge returns f, or the confirmed forecast while noise or a pause hides the trend. Its alert would
// otherwise end and begin again. After a brief lapse, the dates move with the pause, and the confidence
// is enough to keep an alert but not to raise one. A drop or a higher limit ends the forecast at once.
func (c *confirmed) bridge(f Forecast, v view) Forecast {
	lapse, last := v.now-c.at, c.forecast
	switch {
	case f.Confidence > 0 || last.Confidence == 0 || lapse < 0 || relieves(c.value, c.limit, v.value, v.limit):
	case lapse <= briefLapse && last.Earliest >= v.now+6*history.Hour:
		return last
	case lapse <= min(last.Lasted/3, longestLapse):
		last.Earliest, last.Expected, last.Latest, last.Confidence = last.Earliest+lapse, last.Expected+lapse, last.Latest+lapse, leastConfidence
		return last
	}
	*c = confirmed{f, v.now, v.value, v.limit}
	return f
}

// relieves reports whether a clean-up or a larger volume has made room.
func relieves(valueBefore, limitBefore, value, limit float64) bool {
	return valueBefore-value > 0.1*(limitBefore-valueBefore)+noiseFloor*limit || limit > 1.002*limitBefore
}
