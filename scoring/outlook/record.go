package outlook

import (
	"math"
	"time"

	"github.com/forestall/forestall/internal/series/history"
	"github.com/forestall/forestall/scoring/outlook/internal/patterns"
)

// Real limits are reached too rarely to judge forecasts by. A trial therefore forecasts hypothetical
// limits: the levels that the model expects the series to reach with each of trialRisks. One trial
// for each of trialHorizons is open at a time.
var (
	trialHorizons = [...]int64{history.Hour, 6 * history.Hour, history.Day, 3 * history.Day, 2 * history.Week}
	trialRisks    = [...]float64{0.1, 0.3, 0.5, 0.7, 0.9}
)

// Accuracy counts how earlier forecasts turned out.
type Accuracy struct {
	// Forecasts is the number of likely forecasts of a hypothetical limit, and Predicted the sum of
	// their confidences. Reached of these limits were reached, Covered of them within the 80 % interval.
	Forecasts int     `json:"forecasts,omitempty"`
	Predicted float64 `json:"predicted,omitempty"`
	Reached   int     `json:"reached,omitempty"`
	Covered   int     `json:"covered,omitempty"`
	// Of the alerts about the real limit, TrueAlerts were followed by it and FalseAlerts were not.
	// A restart or a move hid the outcome of HiddenAlerts. That of OpenAlerts is not known yet.
	TrueAlerts   int `json:"true_alerts,omitempty"`
	FalseAlerts  int `json:"false_alerts,omitempty"`
	HiddenAlerts int `json:"hidden_alerts,omitempty"`
	OpenAlerts   int `json:"open_alerts,omitempty"`
}

// Add adds the counts of other.
func (a *Accuracy) Add(other Accuracy) {
	a.Forecasts, a.Predicted, a.Reached, a.Covered = a.Forecasts+other.Forecasts, a.Predicted+other.Predicted, a.Reached+other.Reached, a.Covered+other.Covered
	a.TrueAlerts, a.FalseAlerts = a.TrueAlerts+other.TrueAlerts, a.FalseAlerts+other.FalseAlerts
	a.HiddenAlerts, a.OpenAlerts = a.HiddenAlerts+other.HiddenAlerts, a.OpenAlerts+other.OpenAlerts
}

// Results holds how the forecasts of some series turned out. Those of different series add up.
type Results struct {
	Accuracy   Accuracy   `json:"accuracy,omitzero"`
	Experience Experience `json:"experience,omitzero"`
}

// Add adds the results of other.
func (r *Results) Add(other *Results) {
	r.Accuracy.Add(other.Accuracy)
	r.Experience.Add(other.Experience)
}

// Valid reports whether all counts are possible.
func (r *Results) Valid() bool {
	a, e := &r.Accuracy, &r.Experience
	return min(a.Covered, a.TrueAlerts, a.FalseAlerts, a.HiddenAlerts, a.OpenAlerts) >= 0 && a.Covered <= a.Reached && a.Reached <= a.Forecasts &&
		a.Predicted >= 0 && a.Predicted <= float64(a.Forecasts) && e.Week >= 0 && e.Week < math.MaxInt32 && e.Current.valid() && e.Previous.valid() && e.Earlier.valid()
}

// Record compares the forecasts of one series with what happened. Its JSON encoding is a stored format.
type Record struct {
	Results
	Trials [len(trialHorizons)]trial `json:"trials,omitzero"`
	Alert  openAlert                 `json:"alert,omitzero"`
}

type trial struct {
	At int64 `json:"at,omitempty"`
	// Limits has a level for each of trialRisks, or 0 if that was no new record below the real limit.
	Limits [len(trialRisks)]float32 `json:"limits,omitzero"`
	// The limit with the index Dated was forecast like a real one, unless Confidence is 0. Earliest and
	// Latest are in seconds after At.
	Dated      uint8   `json:"dated,omitempty"`
	Confidence float32 `json:"confidence,omitempty"`
	Earliest   int32   `json:"earliest,omitempty"`
	Latest     int32   `json:"latest,omitempty"`
}

// openAlert is an alert whose outcome is not known yet. Alerts that begin meanwhile count as the same.
type openAlert struct {
	Since int64 `json:"since,omitempty"` // when its condition became true
	// Level is the usage that confirms the alert. It is 0 until the alert fires.
	Level     float64 `json:"level,omitempty"`
	LastFired int64   `json:"last_fired,omitempty"`
	Firing    bool    `json:"firing,omitempty"`
}

// Inherit adds the results of the series that this one continues. Its open trials are dropped.
func (t *Tracker) Inherit(older *Tracker) {
	if t.Record == nil {
		t.Record, t.Kind = new(Record), older.Kind
	}
	results := older.Record.Results
	results.Accuracy.HiddenAlerts, results.Accuracy.OpenAlerts = results.Accuracy.HiddenAlerts+results.Accuracy.OpenAlerts, 0
	t.Record.Add(&results)
}

// update closes the trials that are due and opens new ones. f is the forecast of the real limit.
func (r *Record) update(h *history.Series, p *predictor, limit float64, f Forecast) {
	for i, horizon := range trialHorizons {
		t := &r.Trials[i]
		wait := horizon
		if t.Limits == [len(trialRisks)]float32{} { // no new record was likely
			wait = max(history.Hour, horizon/12)
		}
		if t.At != 0 && p.now >= t.At && (p.now < t.At+wait || !r.close(h, i, p.now)) {
			continue
		}
		if *t = (trial{}); horizon <= p.reach {
			*t = openTrial(h, p, horizon, limit)
		}
	}
	r.followAlert(h, p, limit, f)
}

// openTrial finds the level for each of trialRisks. It tries new records at growing distances, and
// interpolates between them.
func openTrial(h *history.Series, p *predictor, horizon int64, limit float64) trial {
	const growth, almostCertain = 1.3, 1 - 1e-9 // keeps the log odds finite
	t, record := trial{At: p.now}, max(p.value, float64(h.RangeSince(0).High))
	var before, riskBefore float64
	for margin := leastMargin * record; margin > 0 && record+margin < limit; margin *= growth {
		level := record + margin
		risk, _ := p.passage(level).unadjusted(horizon)
		for i, wanted := range trialRisks {
			if t.Limits[i] == 0 && riskBefore > wanted && risk <= wanted {
				t.Limits[i] = float32(before + (level-before)*(logit(riskBefore)-logit(wanted))/(logit(riskBefore)-logit(risk)))
				t.Dated = max(t.Dated, uint8(i))
			}
		}
		if before, riskBefore = level, min(risk, almostCertain); risk <= trialRisks[0] {
			break
		}
	}
	if trialRisks[t.Dated] < Likely || horizon == history.Hour {
		return t
	}
	if first := p.passage(float64(t.Limits[t.Dated])); first.risk(horizon) > 0 {
		f := Forecast{Horizon: horizon}
		first.date(&f)
		t.Confidence, t.Earliest, t.Latest = float32(f.Confidence), int32(f.Earliest-p.now), int32(f.Latest-p.now)
	}
	return t
}

// close counts the outcome of the trial with index i, unless the history has too few samples to tell.
// It returns false if the outcome is not known yet.
func (r *Record) close(h *history.Series, i int, now int64) bool {
	t, horizon := &r.Trials[i], trialHorizons[i]
	if t.Limits == [len(trialRisks)]float32{} || int(t.Dated) >= len(trialRisks) || hasGap(h, t.At, horizon) {
		return true
	}
	var reached [len(trialRisks)]int64
	for k, limit := range t.Limits {
		at, confirmed := firstReached(func(yield func(int64) bool) {
			for b := range h.Since(t.At) {
				if limit == 0 || b.High >= limit && !yield(max(t.At, b.Start)) {
					return
				}
			}
		}, now)
		if at > t.At+horizon {
			continue
		}
		if reached[k] = at; !confirmed {
			return false
		}
	}
	r.Experience.advance(now)
	for k, limit := range t.Limits {
		if limit != 0 {
			r.Experience.Current[i][k].add(reached[k] != 0)
		}
	}
	if a := &r.Accuracy; t.Confidence > 0 {
		a.Forecasts, a.Predicted = a.Forecasts+1, a.Predicted+float64(t.Confidence)
		if at := reached[t.Dated]; at != 0 {
			if a.Reached++; at >= t.At+int64(t.Earliest) && at <= t.At+int64(t.Latest) {
				a.Covered++
			}
		}
	}
	return true
}

// hasGap reports whether the history lacks a quarter of the given time in one piece.
func hasGap(h *history.Series, from, seconds int64) bool {
	seen := from
	for b := range h.Since(from) {
		if b.Start > from+seconds || b.Start-seen > seconds/4 {
			break
		}
		seen = b.End
	}
	return from+seconds-seen > seconds/4
}

// followAlert opens an alert when f would raise one, and closes it when its outcome is known. It came
// true if the series has used nine tenths of the space that was free, and is all but exhausted. The
// limit is that of the alert's start, so a larger volume does not hide the outcome.
func (r *Record) followAlert(h *history.Series, p *predictor, limit float64, f Forecast) {
	a, counts := &r.Alert, &r.Accuracy
	alarming := f.Alarming(p.now, p.value/limit, a.Firing)
	if a.Level == 0 {
		switch {
		case !alarming:
			*a = openAlert{}
		case a.Firing: // its outcome is already counted
		case a.Since == 0 || a.Since > p.now:
			a.Since = p.now
		case time.Duration(p.now-a.Since)*time.Second >= AlertAfter && p.value < limit:
			a.Level, a.LastFired, a.Firing, counts.OpenAlerts = max(patterns.Exhausted*limit, limit-(limit-p.value)/10), p.now, true, 1
		}
		return
	}
	high := max(p.value, float64(h.RangeSince(a.Since+history.Hour).High))
	switch {
	case high >= a.Level:
		counts.TrueAlerts++
	case a.Firing && h.Restarted(a.LastFired, p.now):
		counts.HiddenAlerts++
	case !alarming && p.now > a.Since+usualHorizon:
		counts.FalseAlerts++
	default:
		if a.Firing = alarming; alarming {
			a.LastFired = p.now
		}
		return
	}
	*a, counts.OpenAlerts = openAlert{Firing: alarming && high >= a.Level}, 0
}
