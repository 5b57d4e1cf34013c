package evidence

import (
	"strings"
	"time"

	"github.com/forestall/forestall/agent/collect"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/problem"
	"github.com/forestall/forestall/internal/series/history"
	"github.com/forestall/forestall/scoring/detect"
	"github.com/forestall/forestall/scoring/outlook"
)

// outlookRange is how far ahead long-term forecasts are sent as evidence, unless the horizon is
// longer. It covers the wait for a weekly window.
const outlookRange = 14 * 24 * time.Hour

// discountFamiliar lowers the probability of the short-term forecast e if similar rises of the
// series were harmless in the past. It also removes the moving averages from e, because the
// scoring model would use them to raise the forecast again.
func (w *writer) discountFamiliar(s *series, e *forestall.Evidence) {
	if s.long == nil || e.Value == 1 || e.Value < 0.01 && e.History == nil {
		return
	}
	doubt := s.long.Doubt(w.at.Unix(), e.Measure, e.Limit)
	if doubt == 0 {
		return
	}
	if e.Value, e.History = e.Value*(1-doubt), nil; e.ToLimit != nil {
		e.ToLimit.Probability = e.Value
	}
	e.Reason += "; earlier rises like this receded"
}

// poolLeaks reports whether s is a pool that is mostly used, and has grown in each of the last three
// minutes. A burst or a stalled dependency fills a pool within seconds.
func (s *series) poolLeaks(at time.Time) bool {
	const unconfirmed = 0.5 // expected growth, as in a warm-up, has a higher doubt
	if v := &s.sample; s.long == nil || v.Unit != "count" || v.Doubt > unconfirmed || v.Value < 0.7*v.Limit {
		return false
	}
	minutes, _ := s.long.History.Blocks(at.Unix(), history.Minute, 4)
	for i, m := range minutes[1:] {
		if !m.Known() || !(m.Low > minutes[i].Low) {
			return false
		}
	}
	return true
}

// longTermForecast returns when s will reach its limit, judging by its history.
func (s *series) longTermForecast(at time.Time) (outlook.Forecast, bool) {
	if s.long == nil || s.sample.Role == collect.RoleLog {
		return outlook.Forecast{}, false
	}
	f, ok := s.long.Forecast(at.Unix(), s.sample.Value, s.sample.Limit)
	// The collector sets Doubt on counts and latencies because they have bursts. Bursts do not
	// last for hours, so the long-term forecast applies Doubt only to series measured in bytes.
	if doubt := s.sample.Doubt; s.sample.Unit == "bytes" && doubt > 0 && doubt <= 1 {
		f.Confidence *= 1 - doubt
		for i := range f.Risks {
			f.Risks[i] *= 1 - doubt
		}
	}
	return f, ok
}

// outlook adds the long-term forecast of s as evidence. short is the series' short-term
// forecast. The evidence's value is 0, because only the leader knows how long the group needs
// to provision a standby and move.
func (w *writer) outlook(s *series, short *forestall.Evidence) {
	f, ok := s.longTermForecast(w.at)
	left := func(at int64) forestall.Duration {
		return forestall.Duration(max(0, time.Duration(at-w.at.Unix())*time.Second))
	}
	if !ok || left(f.Earliest).D() > max(outlookRange, w.horizon) {
		return
	}
	if l := s.long; l.signal == "" || l.described != f {
		l.signal, l.described, l.reason = strings.TrimSuffix(short.Signal, ".forecast")+detect.OutlookSuffix, f, DescribeOutlook(s.sample, f, w.at)
	}
	w.add(forestall.Evidence{
		Signal: s.long.signal, Measure: short.Measure, Limit: short.Limit, Unit: short.Unit, Cause: s.sample.Cause, Reason: s.long.reason,
		PaceSeconds: uint32(s.long.Pace(w.at.Unix(), s.sample.Value, s.sample.Limit).Seconds()),
		ToLimit:     &forestall.Forecast{Lower: left(f.Earliest), Median: left(f.Expected), Upper: left(f.Latest), Horizon: left(w.at.Unix() + f.Horizon), Probability: f.Confidence},
	})
}

// DescribeOutlook explains the long-term forecast f, given the latest sample of its series.
func DescribeOutlook(s collect.Sample, f outlook.Forecast, now time.Time) string {
	seconds := func(n int64) string { return span(max(0, time.Duration(n)*time.Second)) }
	until := func(at int64) forestall.Duration {
		return forestall.Duration(max(0, time.Duration(at-now.Unix())*time.Second))
	}
	used, growth := text(nil, subjectOf(&s), " ", of(s.Value, s.Limit, s.Unit)), ""
	switch {
	case f.Horizon == 0:
		return text(nil, used, ", not forecast yet: that needs ", seconds(outlook.ShortestHistory), " of history")
	case f.Confidence == 0:
		return text(nil, used, ", unlikely to reach the limit within ", seconds(f.Horizon))
	case f.Step > 0:
		growth = text(nil, ", +", figure(f.Slope*float64(f.Lasted), s.Unit), " in ", seconds(f.Lasted), " in steps of up to ", figure(f.Step, s.Unit))
	case f.Slope > 0:
		unit, name := history.Day, "/day"
		if f.Expected-now.Unix() < history.Day && f.Lasted < history.Day {
			unit, name = history.Hour, "/h"
		}
		growth = text(nil, ", +", figure(f.Slope*float64(unit), s.Unit), name, " for ", seconds(f.Lasted))
	}
	subject := map[int64]string{0: "limit", history.Day: "the daily peak reaches the limit", history.Week: "the weekly peak reaches the limit"}[f.Period]
	return text(nil, used, growth, ": at this rate, ", subject, " ", problem.In(forestall.Forecast{Lower: until(f.Earliest), Median: until(f.Expected), Upper: until(f.Latest)}))
}
