package replica

import (
	"time"

	"github.com/forestall/forestall/server/internal/history"
)

// recordTraffic adds what the routers have reported since the last call to the history.
func (rep *Replica) recordTraffic(now time.Time) {
	for id, t := range rep.Evidence.TakeTraffic(now) {
		record := func(signal, unit string, value float64) {
			rep.History.RecordTraffic(history.Meta{Group: string(t.Group), Resource: string(id), Signal: signal, Unit: unit}, now, value)
		}
		record("router.requests", "per_second", t.Requests)
		record("router.errors", "per_second", t.Errors)
		if t.Latency > 0 {
			record("router.latency", "seconds", t.Latency.Seconds())
		}
	}
}
