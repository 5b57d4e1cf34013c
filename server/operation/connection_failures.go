package operation

import (
	"fmt"
	"math"
)

// connectionFailures describes the destination's failed connections if they exceed policy.ramp.max_errors, and
// otherwise returns "". The rate of the other instances is allowed too, within three standard deviations,
// because long polls time out everywhere.
func (r run) connectionFailures() string {
	var own, others struct{ all, failed float64 }
	for n, st := range r.v.Routers {
		if !r.v.Connected[n] {
			continue // the last report of a disconnected router is stale
		}
		for _, e := range st.Endpoints {
			sum := &others
			if e.Resource == r.dst.ID {
				sum = &own
			}
			sum.all, sum.failed = sum.all+float64(e.Total+e.Failed), sum.failed+float64(e.Failed)
		}
	}
	limit, usual := r.spec.Policy.Ramp.MaxErrors, others.failed/max(1, others.all)
	if own.failed < 3 || own.failed <= own.all*(usual+limit/100)+3*math.Sqrt(own.all*usual*(1-usual)) {
		return ""
	}
	return fmt.Sprintf("%.0f of %.0f connections to %s failed (limit %g %%)", own.failed, own.all, r.dst.ID, limit)
}
