package notice

import (
	"fmt"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
)

// noticedWithin is how long a new leader can take to notice an outage that began before its election.
const noticedWithin = 15 * time.Second

func (e ended) describeDowntime(n *Notice) {
	lost := e.seen.Service
	switch {
	case e.repairs():
		e.describeOutage(n)
		return
	case e.Kind == forestall.Migrate:
		e.describePause(n)
	case e.spec.WriterPolicy != forestall.Multi:
		e.describeHandover(n)
	case e.State == forestall.Succeeded:
		n.setDowntime(0, "none: the source served until the destination did")
	default:
		n.Downtime = "unknown: requests that the destination received may have failed"
	}
	if !lost.Since.IsZero() {
		n.Downtime += fmt.Sprintf("; the source had been failing requests for %s before the move (most recently about %d%%)", rounded(e.CreatedAt.Sub(lost.Since)), lost.Lost)
		n.DowntimeSeconds = nil
	}
}

// describePause describes a live migration.
func (e ended) describePause(n *Notice) {
	var paused time.Duration
	for _, s := range e.Steps {
		paused += s.Paused.D()
	}
	if n.Downtime = Unknown; paused > 0 {
		n.setDowntime(paused, "%s, for which the guest was paused", rounded(paused))
	}
}

// describeHandover describes the planned move of a writer. It serves during the steps check and connect, to
// which a refused drain returns.
func (e ended) describeHandover(n *Notice) {
	first := e.firstStep("hold")
	if first < 0 {
		n.setDowntime(0, "none: the source kept serving")
		return
	}
	var d time.Duration
	for _, s := range e.Steps[first:] {
		if v := verb(s); v != "check" && v != "connect" {
			d += max(0, s.Ended.Sub(s.Began))
		}
	}
	if e.State == forestall.FailedOperation {
		n.Downtime = fmt.Sprintf("at least %s; it may continue", rounded(d))
		return
	}
	n.setDowntime(d, "about %s, during which routers queued the clients", rounded(d))
	if e.State == forestall.Succeeded && e.standbys < e.can.Sync.Standbys {
		n.Downtime += "; commits then waited for the former primary to rejoin as a synchronous standby, up to the limit of sync_policy"
		n.DowntimeSeconds = nil
	}
}

// describeOutage describes a failover or restart.
func (e ended) describeOutage(n *Notice) {
	began, exact := e.outageStart()
	end := e.EndedAt
	if i := e.firstStep("verify"); i >= 0 && e.State == forestall.Succeeded { // it already serves during that step
		end = e.Steps[i].Began
	}
	d := max(0, end.Sub(began))
	switch {
	case e.State == forestall.Undone:
		n.Downtime = fmt.Sprintf("unknown; the fault began at least %s before the rollback", rounded(d))
	case e.State != forestall.Succeeded:
		n.Downtime = fmt.Sprintf("at least %s; it may continue", rounded(d))
	case e.Escalated:
		n.Downtime = "unknown, because the failure began during a planned move"
		if lost := e.seen.Service; !lost.Since.IsZero() {
			n.Downtime = fmt.Sprintf("some or all requests failed for about %s", rounded(end.Sub(lost.Since)))
			return
		}
	case !exact:
		n.Downtime = fmt.Sprintf("at least %s; the leader did not observe its start", rounded(d))
	default:
		n.setDowntime(d, "about %s from the first sign of the failure", rounded(d))
	}
	if lost := e.seen.Service; !lost.Since.IsZero() && began.Sub(lost.Since) > time.Second {
		n.Downtime += fmt.Sprintf("; some requests had failed for %s before that", rounded(began.Sub(lost.Since)))
	}
	if e.others > 0 {
		n.Downtime += fmt.Sprintf("; this applies to one of %d instances", e.others+1)
	}
	if e.Kind == forestall.Failover && e.State == forestall.Succeeded && e.can.Sync.Standbys > 0 {
		n.Downtime += "; commits may have waited longer for a synchronous standby"
	}
}

// outageStart returns the earliest evidence of the failure. exact is false if the failure may be older.
func (e ended) outageStart() (began time.Time, exact bool) {
	if e.first != nil {
		return e.first.outageStart()
	}
	if e.Escalated { // the planner's snapshot predates the failure
		if i := e.firstStep("hold", "fence", "escalated"); i >= 0 {
			return e.Steps[i].Began, false
		}
		return e.EndedAt, false
	}
	began = e.CreatedAt
	consider := func(t time.Time, applies bool) {
		if applies && !t.IsZero() && !t.After(began) {
			began, exact = t, true
		}
	}
	consider(e.source.HealthSince, e.source.Health == forestall.HealthFailed)
	consider(e.seen.FailingSince, !e.seen.Serving)
	consider(e.seen.Service.Since, e.seen.Service.Constant && (e.seen.FailingSince.IsZero() || began.Sub(e.seen.Service.Since) <= facts.EvidenceTTL)) // an older loss was intermittent
	consider(e.seen.At, e.seen.Silent)
	return began, exact && began.Sub(e.leaderSince) > noticedWithin
}
