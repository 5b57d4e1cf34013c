package incident

import (
	"cmp"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/problem"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/diagnosis"
	"github.com/forestall/forestall/server/internal/notice"
)

// record is everything that is known about a group's past, in the order of time.
type record struct {
	Input
	periods []period
	entries []entry
	causes  []cause
	notices []notice.Notice
	outages []outage
}

// cause is a candidate for the cause of the incident in which it lies. The lowest rank wins, and then the earliest.
type cause struct {
	at   time.Time
	rank int
	text string
}

// Ranks of a cause.
const (
	fromEvidence = iota
	fromAlert
	fromOther
)

func collect(in Input) *record {
	r := &record{Input: in}
	r.addScores()
	r.addOutages()
	r.addEvents()
	r.addAlerts()
	r.addDecisions()
	for op := range in.State.History(in.Group.Spec.ID) {
		r.addOperation(op)
	}
	for _, m := range in.State.ResourcesOf(in.Group.Spec.ID) {
		if m.IsActive() && m.Health == forestall.HealthFailed && !m.Stopped && !in.Group.Spec.Stopped() {
			r.periods = append(r.periods, period{from: m.HealthSince})
		}
	}
	slices.SortStableFunc(r.entries, func(a, b entry) int { return a.at.Compare(b.at) })
	slices.SortStableFunc(r.causes, func(a, b cause) int { return cmp.Or(cmp.Compare(a.rank, b.rank), a.at.Compare(b.at)) })
	return r
}

func (r *record) add(e entry) { r.entries = append(r.entries, e) }

// addEvents adds the changes of health, and those that operators made.
func (r *record) addEvents() {
	unhealthy := map[forestall.ResourceID]bool{}
	for _, e := range r.Events {
		switch own := e.Group == r.Group.Spec.ID && !e.At.Before(r.Group.CreatedAt); {
		case own && e.Type == fsm.EventResourceHealth:
			var m forestall.Resource
			if json.Unmarshal(e.Object, &m) == nil {
				r.addHealth(e, &m, unhealthy[m.ID])
				unhealthy[m.ID] = m.Health != forestall.Healthy
			}
		case (own || e.Group == "" && e.Resource == "") && (e.Type == fsm.EventHoldSet || e.Type == fsm.EventHoldLifted),
			own && (e.Type == fsm.EventGroupChanged || e.Type == "group.scaled"):
			r.add(entry{at: e.At, kind: "change", severity: info, text: e.Message})
		}
	}
}

func (r *record) addHealth(e forestall.Event, m *forestall.Resource, wasUnhealthy bool) {
	planned := m.Claim != "" || m.Stopped || !m.IsActive() && m.Role != forestall.RoleStandby
	changed := entry{at: e.At, kind: "warning", severity: warning, detail: m.Reason}
	switch {
	case m.Health == forestall.Healthy && wasUnhealthy:
		changed = entry{at: e.At, kind: "recovery", severity: info, text: string(m.ID) + " is healthy again"}
	case m.Health == forestall.Healthy, planned:
		return
	case m.Health == forestall.HealthFailed:
		changed.kind, changed.severity, changed.text = "fault", critical, string(m.ID)+" has failed: "+problem.Gist(m.Reason)
		r.periods = append(r.periods, period{e.At, e.At, opens})
		r.causes = append(r.causes, cause{e.At, fromOther, changed.text})
	default:
		changed.text = fmt.Sprintf("%s is %s: %s", m.ID, m.Health, problem.Gist(m.Reason))
		r.periods = append(r.periods, period{e.At, e.At, precedes})
	}
	r.add(changed)
}

// alertRoles lists the alerts that delimit an incident. Others only appear in its timeline.
var alertRoles = map[string]role{
	"GroupDown": opens, "InstanceUnhealthy": opens, "WritesWait": opens, "GroupOverloaded": opens, "RouteNotServed": opens, "FailureNotAverted": opens,
	"LimitImminent": opens, "Recommendation": follows, "ApprovalWanted": follows, "OperationStuck": follows, "LimitForecast": precedes, "NodeAtRisk": precedes,
}

// addAlerts adds the alerts of the group and of its nodes. The state keeps a resolved one only briefly, but keeps it
// when the events are lost.
func (r *record) addAlerts() {
	var all []forestall.Alert
	for _, e := range r.Events {
		var a forestall.Alert
		if (e.Type == fsm.EventAlertBegan || e.Type == fsm.EventAlertEnded) && (e.Group == r.Group.Spec.ID || e.Group == "") && json.Unmarshal(e.Object, &a) == nil {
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
		r.add(entry{at: a.Since, kind: "alert", severity: a.Severity, text: a.Name + " fired: " + summary, detail: a.Summary})
		if !a.Ended.IsZero() {
			r.add(entry{at: a.Ended, kind: "recovery", severity: info, text: a.Name + " was resolved" + prefixed(" for ", string(a.Node))})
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

// addDecisions adds the causes that the planner saw, and its decisions to recommend or to wait.
func (r *record) addDecisions() {
	for _, d := range slices.Backward(r.State.DecisionsOf(r.Group.Spec.ID)) {
		d, _ = r.State.Decision(d.ID)
		p, troubled := diagnosis.CauseOf(&d)
		if !troubled {
			continue
		}
		if r.causes = append(r.causes, cause{d.At, fromEvidence, p.Sentence(d.At)}); !p.Since.IsZero() && p.Since.Before(d.At) {
			r.periods = append(r.periods, period{p.Since, d.At, precedes})
		}
		e := entry{at: d.At, kind: "decision", severity: warning, detail: d.Reason}
		switch kind, veto := problem.Recommended(&d), d.Vetoed(); {
		case d.Operation != "": // the operation has its own entry
			continue
		case kind != "":
			e.text = fmt.Sprintf("Forestall recommended %s, because %s", diagnosis.Describe(diagnosis.Planned(&d)), p.Sentence(d.At))
			r.periods = append(r.periods, period{d.At, d.At, opens})
		case veto != nil && veto.Name != "suspicion" && veto.Name != "operation":
			e.text = fmt.Sprintf("Guard %s blocked the next operation: %s", veto.Name, veto.Value)
		default:
			continue
		}
		r.add(e)
	}
}

func (r *record) addOperation(op forestall.Operation) {
	if op.Kind == forestall.Drill || op.Kind == forestall.Deprovision {
		return
	}
	d, _ := r.State.Decision(op.Decision)
	p, troubled := diagnosis.CauseOf(&d)
	repairs := op.Kind == forestall.Failover || op.Kind == forestall.Restart
	span := period{op.CreatedAt, op.EndedAt, follows}
	if repairs || op.Predictive || troubled && op.Kind != forestall.Rollout {
		span.role = opens
	}
	text := "Forestall began " + diagnosis.Describe(op)
	switch {
	case op.RequestedBy != fsm.ActorPlanner:
		text = op.RequestedBy + " began " + diagnosis.Describe(op)
	case op.ApprovedBy != "" || op.State == forestall.AwaitingApproval:
		text = "Forestall proposed " + diagnosis.Describe(op) + prefixed(", which was approved by ", op.ApprovedBy)
	}
	if troubled && op.RequestedBy == fsm.ActorPlanner {
		text += ", because " + p.Sentence(d.At)
	}
	r.add(entry{at: op.CreatedAt, kind: "operation", severity: info, text: text, detail: op.Reason, operation: op.ID})
	for _, s := range op.Steps {
		if !s.Ended.IsZero() && len(op.Steps) > 1 {
			text := fmt.Sprintf("Step %s took %s", s.Name, problem.Quantity(s.Ended.Sub(s.Began).Seconds(), "seconds"))
			r.add(entry{at: s.Ended, kind: "step", severity: info, text: text, detail: s.Message, operation: op.ID})
		}
	}
	if op.State.Final() {
		r.addEnd(op, &span)
	}
	r.periods = append(r.periods, span)
}

// moves lists the kinds of operation that can interrupt clients or lose data.
var moves = []forestall.OperationKind{forestall.Failover, forestall.Switchover, forestall.Failback, forestall.Migrate, forestall.Restart}

func (r *record) addEnd(op forestall.Operation, span *period) {
	end := entry{at: op.EndedAt, kind: "operation", severity: warning, operation: op.ID, detail: op.Error}
	noun := "The " + problem.Noun(op.Kind)
	switch {
	case op.State == forestall.Succeeded:
		end.severity, end.text = info, noun+" succeeded"
	case op.State == forestall.Cancelled:
		end.text = noun + " was cancelled"
	case op.Kind == forestall.Rollout:
		end.text, span.role = problem.Capitalize(diagnosis.Verdict(op).Sentence(op.EndedAt)), opens
		r.causes = append(r.causes, cause{op.EndedAt, fromEvidence, end.text})
	default:
		end.text = problem.Capitalize(diagnosis.FailedOperation(op).Sentence(op.EndedAt))
	}
	if !slices.Contains(moves, op.Kind) || op.State == forestall.Cancelled {
		r.add(end)
		return
	}
	n := notice.OfOperation(r.State, op, r.LeaderSince)
	if r.notices = append(r.notices, n); op.State == forestall.Succeeded {
		end.detail = "downtime: " + n.Downtime
	}
	if r.add(end); n.DataLoss == notice.Possible {
		r.add(entry{at: op.EndedAt, kind: "data-loss", severity: critical, text: "Data may have been lost: " + n.DataLossDetail, operation: op.ID})
	}
}

func prefixed(prefix, text string) string {
	if strings.TrimSpace(text) == "" {
		return ""
	}
	return prefix + text
}

func count(n int, one, many string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %s", n, many)
}
