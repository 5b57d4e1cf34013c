package incident

import (
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/internal/problem"
	"github.com/forestall/forestall/server/internal/served"
)

// noticeableDowntime makes an outage an incident, however few requests have failed.
const noticeableDowntime = 3 * time.Second

// addOutages adds the outages that this leader has counted, and those that are stored.
func (r *record) addOutages() {
	r.outages = slices.Clone(r.Outages)
	for _, s := range r.stored {
		for _, o := range s.Outages {
			r.outages = append(slices.DeleteFunc(r.outages, func(own served.Outage) bool { return !own.From.Before(o.From) && !own.To.After(o.To) }), o)
		}
	}
	r.outages = slices.DeleteFunc(r.outages, func(o served.Outage) bool {
		return slices.ContainsFunc(r.stopped, func(p period) bool { return p.covers(o.From, 5*time.Second) })
	})
	slices.SortFunc(r.outages, func(a, b served.Outage) int { return a.From.Compare(b.From) })
	for _, o := range r.outages {
		span := period{o.From, o.To, precedes}
		if o.Failed >= served.FewestFailed || o.Downtime >= noticeableDowntime {
			span.role = opens
			r.causes = append(r.causes, cause{o.From, fromOther + 1, "requests failed, and no instance was found to be at fault"})
		}
		text := " began to fail or wait"
		if !o.Open && o.To.Equal(o.From) {
			text = " had failed by this time; " + r.describe(o)
		}
		r.add(entry{at: o.From, kind: "requests", severity: critical, text: problem.Capitalize(r.counted()) + text})
		if o.Open {
			span.to = time.Time{}
		} else if o.To.After(o.From) {
			r.add(entry{at: o.To, kind: "recovery", severity: info, text: "The clients were served again; " + r.describe(o)})
		}
		r.periods = append(r.periods, span)
	}
}

// outagesIn returns the outages of the incident p.
func (r *record) outagesIn(p period) []served.Outage {
	return slices.DeleteFunc(slices.Clone(r.outages), func(o served.Outage) bool { return !p.covers(o.From, 0) && !p.covers(o.To, 0) })
}

func (r *record) describe(o served.Outage) string {
	text := fmt.Sprintf("downtime: %.0f s; failed %s: %d", o.Downtime.Seconds(), r.counted(), o.Failed)
	if o.Partial && o.Downtime == 0 && o.Failed == 0 {
		return "downtime and failed " + r.counted() + " were not measured"
	} else if o.Partial && o.Downtime == 0 {
		return fmt.Sprintf("failed %s: at least %d; the downtime was not measured", r.counted(), o.Failed)
	} else if o.Partial {
		text += "; some counts are missing, so both may be higher"
	}
	return text
}
