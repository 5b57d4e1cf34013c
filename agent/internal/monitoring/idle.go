package monitoring

import (
	"maps"
	"time"

	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"
)

// With delta temporality, exporters omit idle series, then metrics and scopes without series, and
// some omit an empty export. The last point must not remain the current value.

// idleRate records that a rate with delta temporality is 0.
type idleRate struct {
	exporter uint64    // that last sent the rate
	at       time.Time // of its latest export if that lacked the rate; otherwise zero
}

// interval returns the time that a point with delta temporality covers, or 0 for other points.
func (p *point) interval() time.Duration {
	if p.cumulative || p.start.Unix() <= 0 || !p.counter && p.buckets == nil {
		return 0
	}
	return max(0, p.at.Sub(p.start))
}

// overdue reports whether a stream with delta temporality has missed an export.
func (st *stream) overdue(now time.Time) bool {
	interval := st.last.interval()
	return interval > 0 && now.Sub(st.received) > interval*3/2+2*time.Second
}

// exportTime returns when a batch was collected, or now if it has no points.
func exportTime(batch *metrics.ResourceMetrics, now time.Time) (at time.Time) {
	for _, scope := range batch.GetScopeMetrics() {
		for _, m := range scope.GetMetrics() {
			at = latest(at, m.GetGauge().GetDataPoints())
			at = latest(at, m.GetSum().GetDataPoints())
			at = latest(at, m.GetHistogram().GetDataPoints())
			at = latest(at, m.GetExponentialHistogram().GetDataPoints())
		}
	}
	if at.Unix() <= 0 || at.After(now) {
		return now
	}
	return at
}

func latest[P dataPoint](at time.Time, points []P) time.Time {
	for _, p := range points {
		if t := time.Unix(0, int64(p.GetTimeUnixNano())); t.After(at) {
			at = t
		}
	}
	return at
}

// noteIdle drops the delta-temporality streams that are missing from the latest OTLP export. A
// collector can split one export into several requests, so a missing stream is kept for the
// first half of its next interval.
func (sig *signal) noteIdle(exporter uint64, exported, now time.Time) {
	streams := len(sig.streams)
	maps.DeleteFunc(sig.streams, func(_ uint64, st *stream) bool {
		interval := st.last.interval()
		return st.origin.resource == exporter && interval > 0 && st.received.Before(now) && exported.Sub(st.last.at) > interval/2
	})
	sig.changed = sig.changed || len(sig.streams) < streams
	switch {
	case len(sig.streams) > 0:
		sig.idle.at = time.Time{}
	case sig.idle.exporter == exporter && exported.After(sig.idle.at):
		sig.idle.at, sig.changed = exported, true
	}
}
