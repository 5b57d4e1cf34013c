package replica

import (
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/internal/alerting"
)

// leadership holds the parts of a leader that API calls read.
type leadership struct {
	planner alerting.Planner
	alerts  *alerting.Monitor
}

// Decision returns the planner's latest decision for a group, which may be newer than the stored one. ok is false
// unless this server leads.
func (rep *Replica) Decision(id forestall.GroupID) (d forestall.Decision, ok bool) {
	if l := rep.leadership.Load(); l != nil {
		return l.planner.Decision(id)
	}
	return d, false
}

// CurrentSummary is alerting.Monitor.CurrentSummary if this server leads. Otherwise it returns the stored summary.
func (rep *Replica) CurrentSummary(a forestall.Alert) (summary string, holds bool) {
	if l := rep.leadership.Load(); l != nil {
		return l.alerts.CurrentSummary(a)
	}
	return a.Summary, true
}

// Traffic returns what the clients of a group have got during the last seconds, or nil. Callers must not change it.
func (rep *Replica) Traffic(id forestall.GroupID) *forestallpb.ClientTraffic {
	if all := rep.traffic.Load(); all != nil {
		return (*all)[id]
	}
	return nil
}
