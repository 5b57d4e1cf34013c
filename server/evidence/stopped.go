package evidence

import (
	"github.com/forestall/forestall/api/forestall"
)

// discardStopped drops the evidence that only shows that m was stopped on purpose.
// Otherwise a warm standby would count as failed, and so would a resource whose
// activation completes before its next status check.
func (r *resource) discardStopped(m forestall.Resource) {
	if m.Role == forestall.RoleStandby && m.Tier != forestall.Hot && m.Tier != "" {
		r.evidence.remove(func(e forestall.Evidence) bool { return isProbeResult(e.Signal) })
	}
	// A rejoined standby was probed while it was stopped. If its primary fails now, its probes are
	// inconclusive, so those failures would remain and block the failover.
	if m.Role == forestall.RoleStandby && m.Phase == forestall.Steady {
		r.evidence.remove(func(e forestall.Evidence) bool {
			return isProbeResult(e.Signal) && e.Value >= 0.5 && measurementStart(e).Before(m.PhaseSince)
		})
	}
	justActivated := r.standby // unlike a timestamp, this needs no common clock
	r.standby = m.Role == forestall.RoleStandby
	if justActivated && !r.standby { // what it missed as a standby was no loss for clients
		r.service = measurement{}
	}
	predatesActivation := justActivated || r.observed.At.Before(m.PhaseSince)
	if m.IsActive() && m.Phase == forestall.Steady && r.observed.Running == "no" && predatesActivation {
		r.observed.Running = "unknown"
	}
}
