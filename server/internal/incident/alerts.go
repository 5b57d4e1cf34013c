package incident

import (
	"cmp"
	"encoding/json"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/problem"
	"github.com/forestall/forestall/server/fsm"
)

// alertRoles lists the alerts that delimit an incident. Others only appear in its timeline.
var alertRoles = map[string]role{
	"GroupDown": opens, "InstanceUnhealthy": opens, "WritesWait": opens, "GroupOverloaded": opens, "RouteNotServed": opens, "FailureNotAverted": opens,
	"LimitImminent": opens, "LimitForecast": precedes, "NodeAtRisk": precedes,
}

// redundant lists the alerts that only repeat a decision, or follow from a fault.
var redundant = []string{"Recommendation", "GroupUnprotected", "SeriesMissing"}

// addAlerts adds the alerts of the group and of its nodes. The state keeps a resolved one only briefly, but keeps it
// when the events are lost.
func (r *record) addAlerts() {
	var all []forestall.Alert
	for _, e := range r.Events {
		var a forestall.Alert
		isAlert := e.Type == fsm.EventAlertBegan || e.Type == fsm.EventAlertEnded
		if isAlert && (e.Group == r.Group.Spec.ID || e.Group == "") && json.Unmarshal(e.Object, &a) == nil {
			all = append(all, a)
		}
	}
	nodes := r.nodes()
	type occurrence struct {
		key   string
		since int64
	}
	var first []forestall.Alert
	index := map[occurrence]int{}
	for _, a := range append(all, r.State.Alerts()...) {
		i, known := index[occurrence{a.Key(), a.Since.UnixNano()}]
		switch {
		case a.Group != r.Group.Spec.ID && (a.Group != "" || !nodes[a.Node]), a.Since.Before(r.Group.CreatedAt):
		case known:
			first[i].Ended = cmp.Or(a.Ended, first[i].Ended)
		default:
			index[occurrence{a.Key(), a.Since.UnixNano()}], first = len(first), append(first, a)
		}
	}
	for _, a := range first {
		summary := problem.Gist(a.Summary)
		if !slices.Contains(redundant, a.Name) {
			r.add(entry{at: a.Since, kind: "alert", severity: a.Severity, text: a.Name + " fired: " + summary, detail: a.Summary})
			if !a.Ended.IsZero() {
				r.add(entry{at: a.Ended, kind: "recovery", severity: info, text: a.Name + " was resolved" + prefixed(" for ", string(a.Node))})
			}
		}
		if a.Name == "WritesWait" {
			r.blocked = append(r.blocked, period{from: a.Since, to: a.Ended})
		}
		if role, delimits := alertRoles[a.Name]; delimits {
			if r.periods = append(r.periods, period{a.Since, a.Ended, role}); role == opens {
				r.causes = append(r.causes, cause{a.Since, fromAlert, summary})
			}
		}
	}
}

// nodes returns the hosts that run a resource of the group, or have done so.
func (r *record) nodes() map[forestall.NodeID]bool {
	all := map[forestall.NodeID]bool{}
	for _, m := range r.State.ResourcesOf(r.Group.Spec.ID) {
		all[m.Node] = true
	}
	for _, e := range r.Events {
		if e.Group == r.Group.Spec.ID && e.Resource != "" && e.Node != "" {
			all[e.Node] = true
		}
	}
	return all
}
