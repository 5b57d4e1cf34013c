// Package claims compares what Forestall has told an operator about a group with what its clients got, with the
// injected faults, and with what the planner did next. It reads only the API's responses. docs/dev/testing.md lists the properties.
package claims

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// Fault is a set of the classes of injected faults.
type Fault uint

// Classes of faults. A fault has every class that would describe it truthfully.
const (
	Load       Fault = 1 << iota // more demand than capacity
	Dependency                   // a group in depends_on is down
	PowerOff
	Silence // a host does not respond
	Link    // a host's network loses packets
	Request // one request or commit blocks the others
)

// Statement is one reading of a group.
type Statement struct {
	At        time.Time
	State     string
	Diagnosis *forestallpb.Diagnosis
	Critical  []string // the critical alerts that fire for it
}

// Run is the record of one group during a test.
type Run struct {
	Injected Fault
	Said     []Statement // about one a second
	Started  []forestall.Operation
	// Responses has the time of each response that a router would count as served, in order. Incidents and Notices are the group's afterwards.
	Responses []time.Time
	Incidents []*forestallpb.Incident
	Notices   []*forestallpb.Notice
	// Failures has the start of each request that was not served. It is nil unless the clients send one a second, and only
	// the group's own faults can fail it.
	Failures []time.Time
	// Followed lists the attempts of an operator who carries out each first next step.
	Followed []Followed
	// Silenced is true under maintenance, which suppresses the alerts.
	Silenced bool
}

const (
	// AlertWithin is how long the diagnosis may be critical before an alert fires, in addition to the group's tolerance.
	AlertWithin = 15 * time.Second
	// ResolveWithin is how long the alert of an outage may outlast it.
	ResolveWithin = 45 * time.Second
	// startWithin is how soon an operation must follow a statement to contradict or to fulfill it.
	startWithin = 2 * time.Second
)

// outageAlerts lists the alerts that claim that clients are not served.
var outageAlerts = []string{"GroupDown", "WritesWait", "GroupOverloaded"}

// Check returns each broken property once, as "property: detail".
func (r Run) Check(tolerance time.Duration) (all []string) {
	report := func(property string, s Statement, format string, args ...any) {
		if !slices.ContainsFunc(all, func(v string) bool { return strings.HasPrefix(v, property+":") }) {
			all = append(all, fmt.Sprintf("%s: at %s, ", property, s.At.Sub(r.Said[0].At).Round(time.Second))+fmt.Sprintf(format, args...))
		}
	}
	var unalerted, unexplained time.Time // the last statements without that disagreement
	for i, s := range r.Said {
		alerted := slices.ContainsFunc(s.Critical, func(name string) bool { return slices.Contains(outageAlerts, name) })
		critical := s.Diagnosis.GetSeverity() == "critical"
		resumed := i == 0 || s.At.Sub(r.Said[i-1].At) > StatusWithin // no server has responded in between
		if resumed || !critical || len(s.Critical) > 0 || r.Silenced {
			unalerted = s.At
		}
		if resumed || !alerted || s.Diagnosis == nil || len(s.Diagnosis.GetProblems()) > 0 {
			unexplained = s.At
		}
		switch {
		case s.At.Sub(unalerted) > tolerance+AlertWithin:
			report("critical diagnosis without an alert", s, "%s", headline(s))
		case s.At.Sub(unexplained) > ResolveWithin:
			report("alert without a diagnosis", s, "%v", s.Critical)
		case critical && s.State == string(forestall.Active):
			report("Active with a critical diagnosis", s, "%s", headline(s))
		case r.activeInOutage(s, tolerance):
			report("Active during an outage", s, "%s", headline(s))
		case r.downWhileServed(s):
			report("down while clients are served", s, "%s", headline(s))
		}
		if claim, needs := r.namedCause(s); needs {
			report("wrong cause", s, "%s", claim)
		}
		if why := r.contradiction(s); why != "" {
			report("wrong response", s, "%q, but %s", s.Diagnosis.GetResponse(), why)
		}
	}
	if f, found := r.impossibleStep(); found {
		report("impossible next step", Statement{At: f.At}, "%s: %v", f.Step, f.Err)
	}
	if why := r.wrongDowntime(); why != "" {
		all = append(all, "wrong downtime: "+why)
	}
	return all
}

// wrongDowntime compares the downtime of the incidents and notices with the gap in the responses. It does not judge several gaps, whose errors add up.
func (r Run) wrongDowntime() string {
	const requestEvery, usualGap, precision = time.Second, 1500 * time.Millisecond, 2 * time.Second
	var gaps []time.Duration
	var from time.Time // the start of the last gap
	// An outage that outlasts the readings was still open when its incident was read.
	if n := len(r.Said); n > 0 {
		r.Responses = between(r.Responses, time.Time{}, r.Said[n-1].At.Add(readEvery))
	}
	for i := 1; i < len(r.Responses); i++ {
		if gap := r.Responses[i].Sub(r.Responses[i-1]); gap > usualGap {
			gaps, from = append(gaps, gap), r.Responses[i-1]
		}
	}
	if len(gaps) > 1 || len(r.Responses) == 0 || len(r.Said) == 0 || r.Said[len(r.Said)-1].At.Sub(r.Responses[len(r.Responses)-1]) > usualGap {
		return ""
	}
	gap := append(gaps, 0)[0]
	// The outage has begun between the last response and the next request.
	wrong := func(d time.Duration) bool { return d > gap+precision || d < gap-requestEvery-precision }
	for _, n := range r.Notices {
		d, at := n.GetDowntimeEstimate().AsDuration(), n.GetAt().AsTime()
		concerned := d > 0 || at.After(from) && at.Before(from.Add(gap+precision))
		if n.GetDowntimeEstimate() != nil && concerned && wrong(d) {
			return fmt.Sprintf("%s in the notice of a %s, but the clients got no response for %s", d, n.GetAction(), gap)
		}
	}
	var claimed time.Duration
	for _, in := range r.Incidents {
		if in.DowntimeSeconds == nil {
			return ""
		}
		claimed += time.Duration(in.GetDowntimeSeconds() * float64(time.Second))
	}
	if len(r.Incidents) > 0 && wrong(claimed) {
		return fmt.Sprintf("%s, but the clients got no response for %s", claimed, gap)
	}
	return ""
}

func headline(s Statement) string {
	if all := s.Diagnosis.GetProblems(); len(all) > 0 {
		return all[0].GetHeadline()
	}
	return s.Diagnosis.GetClients()
}

// causes maps the words that name a cause to the faults for which they are true.
var causes = map[string]Fault{
	"overloaded: it": Load, "overloaded: requests": Load, "GroupOverloaded": Load,
	"on which it depends": Dependency,
	"is powered off":      PowerOff, "seems to be down": PowerOff | Silence | Link,
	"network link of its host": PowerOff | Silence | Link,
	"blocks the others":        Request,
	"certificate has expired":  0,
}

// namedCause returns a claim of s about a cause that was not injected.
func (r Run) namedCause(s Statement) (claim string, found bool) {
	texts := slices.Clone(s.Critical)
	for _, p := range s.Diagnosis.GetProblems() {
		past := p.GetKind() == "keeps-failing" || p.GetKind() == "repaired"
		if !past || !p.GetSince().AsTime().Before(r.Said[0].At) { // an earlier run had other faults
			texts = append(texts, p.GetHeadline())
		}
	}
	for _, text := range texts {
		for words, truth := range causes {
			if strings.Contains(text, words) && r.Injected&truth == 0 {
				return text, true
			}
		}
	}
	return "", false
}

// repairs lists the kinds of operation that replace or interrupt an active instance.
var repairs = []forestall.OperationKind{forestall.Restart, forestall.Failover, forestall.Switchover, forestall.Migrate}

// contradiction returns why the response in s was untrue, or "".
func (r Run) contradiction(s Statement) string {
	response := s.Diagnosis.GetResponse()
	if strings.Contains(response, "guard all-well") || strings.Contains(response, "guard budget-drill") {
		return "that guard concerns a drill"
	}
	if !strings.HasPrefix(response, "nothing") || r.changesAfter(s) || r.followedAfter(s) {
		return ""
	}
	for _, op := range r.Started {
		if after := op.CreatedAt.Sub(s.At); op.RequestedBy == "planner" && slices.Contains(repairs, op.Kind) && after > 0 && after <= startWithin {
			return "it started a " + string(op.Kind)
		}
	}
	return ""
}

// changesAfter reports whether the problems differ soon after s. New evidence may change the response.
func (r Run) changesAfter(s Statement) bool {
	kinds := func(s Statement) (all []string) {
		for _, p := range s.Diagnosis.GetProblems() {
			all = append(all, p.GetKind())
		}
		return all
	}
	return slices.ContainsFunc(r.Said, func(later Statement) bool {
		after := later.At.Sub(s.At)
		return after > 0 && after <= startWithin+time.Second && !slices.Contains(kinds(later), append(kinds(s), "")[0])
	})
}
