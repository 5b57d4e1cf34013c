package replica

import (
	"time"

	"github.com/forestall/forestall/server/internal/history"
)

// recordTraffic adds what the routers have reported since the last call to the history.
func (rep *Replica) recordTraffic(now time.Time) {
	for id, t := range rep.Evidence.TakeTraffic(now) {
		series := func(signal, unit string) history.Meta {
			return history.Meta{Group: string(t.Group), Resource: string(id), Signal: signal, Unit: unit}
		}
		rep.History.RecordTraffic(series("router.requests", "per_second"), now, t.Requests)
		rep.History.RecordTraffic(series("router.errors", "per_second"), now, t.Errors)
		if t.Latency > 0 {
			rep.History.RecordTraffic(series("router.latency", "seconds"), now, t.Latency.Seconds())
		}
		rep.History.RecordRare(series("router.unanswered", "per_second"), now, t.Unanswered)
		rep.History.RecordRare(series("router.4xx", "per_second"), now, t.Rejected)
		rep.History.RecordRare(series("router.stalled", "count"), now, float64(t.Stalled))
	}
	for g, rate := range rep.Evidence.RefusalRates(now) {
		for _, signal := range []string{"router.requests", "router.errors"} {
			rep.History.RecordRare(history.Meta{Group: string(g), Signal: signal, Unit: "per_second"}, now, rate)
		}
	}
}
