// Package incident derives a group's incidents and their timelines from its events, alerts, decisions, operations and
// outages, and the records in which they outlast those. It has no clock and does no I/O.
package incident

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/history"
	"github.com/forestall/forestall/server/internal/served"
)

// Input is what a leader knows about the past of a group.
type Input struct {
	State fsm.State
	Group forestall.Group // only its ID is set if it was deleted
	Now   time.Time
	// Events are those of the whole log, oldest first. Earlier ones are no longer kept.
	Events []forestall.Event
	// History holds the group's series at every resolution, the finest first.
	History     [][]history.Series
	Outages     []served.Outage // that this leader has counted
	Uncounted   []served.Outage // the periods in which it could have missed one
	LeaderSince time.Time
}

// quietFor is how long nothing must happen before further trouble counts as another incident. It exceeds the
// longest delay between the attempts of a repair.
const quietFor = 2 * time.Minute

// role is what a period means for an incident.
type role int

const (
	opens    role = iota // it is an incident
	precedes             // it is the first sign of one that begins before it ends
	follows              // it prolongs one, as a rejoin does
	final                // it is a stored incident that no longer changes, so later trouble is another one
)

// period is a time of trouble. to is zero while it lasts.
type period struct {
	from, to time.Time
	role     role
}

// covers reports whether t is in p, or at most slack after it.
func (p period) covers(t time.Time, slack time.Duration) bool {
	return !t.Before(p.from) && (p.to.IsZero() || !t.After(p.to.Add(slack)))
}

// merge returns the periods of the incidents, oldest first. Another host's fault begins a new one if the last has ended.
func merge(all []period, hosts ...hostFault) (incidents []period) {
	furtherHost := func(last, next period) bool {
		return !last.covers(next.from, noticedWithin) && next.role != follows && slices.ContainsFunc(hosts, func(f hostFault) bool {
			known := func(g hostFault) bool { return g.node == f.node && last.covers(g.at, 0) }
			return f.node != "" && f.at.Sub(next.from).Abs() < noticedWithin && !slices.ContainsFunc(hosts, known)
		})
	}
	slices.SortStableFunc(all, func(a, b period) int { return cmp.Or(a.from.Compare(b.from), cmp.Compare(a.role, b.role)) })
	for _, p := range all {
		last := len(incidents) - 1
		switch closed := last >= 0 && incidents[last].role == final; {
		case p.role == precedes, closed && incidents[last].covers(p.from, 0):
		case last < 0, closed, !incidents[last].covers(p.from, quietFor), furtherHost(incidents[last], p):
			if p.role != follows {
				incidents = append(incidents, p)
			}
		case p.role == final:
			incidents[last].to, incidents[last].role = p.to, final
		case !incidents[last].to.IsZero() && (p.to.IsZero() || p.to.After(incidents[last].to)):
			incidents[last].to = p.to
		}
	}
	for i := range incidents {
		began := incidents[i].from
		for _, p := range all {
			if p.role == precedes && p.covers(began, quietFor) && p.from.Before(incidents[i].from) && (i == 0 || p.from.After(incidents[i-1].to)) {
				incidents[i].from = p.from
			}
		}
	}
	return incidents
}

// Find returns the last incident that began by the time at, with its entries, and a list of all.
func Find(in Input, at time.Time) *forestallpb.GetIncidentResponse {
	past := collect(in)
	out := &forestallpb.GetIncidentResponse{}
	for _, p := range slices.Backward(merge(past.periods, past.hosts...)) {
		incident := past.summarize(p)
		out.Incidents = append(out.Incidents, incident)
		if out.Incident == nil && !p.from.Truncate(time.Second).After(at) { // clients print whole seconds
			out.Incident = past.summarize(p)
			out.Incident.Entries = past.entriesOf(p)
			out.Markdown = markdown(out.GetIncident())
		}
	}
	return out
}

// maxEntries bounds a timeline. That of a long crash loop keeps its beginning and its end.
const maxEntries = 300

// entriesOf returns the timeline of the incident p.
func (r *record) entriesOf(p period) (all []*forestallpb.IncidentEntry) {
	const resolved = 30 * time.Second // the delay of the last changes of health
	for _, e := range r.entries {
		if p.covers(e.at, resolved) {
			all = append(all, e.message())
		}
	}
	if omitted := len(all) - maxEntries; omitted > 0 {
		gap := entry{at: all[maxEntries/2].GetAt().AsTime(), kind: "change", severity: info, text: fmt.Sprintf("Entries omitted here: %d", omitted)}
		all = slices.Replace(all, maxEntries/2, maxEntries/2+omitted, gap.message())
	}
	return all
}

// Values of IncidentEntry.severity.
const (
	info     = "info"
	warning  = "warning"
	critical = "critical"
)

type entry struct {
	at                           time.Time
	kind, severity, text, detail string
	operation                    forestall.OperationID
}

// message converts e. A timeline is meant to be shared, so it never quotes a workload's output.
func (e entry) message() *forestallpb.IncidentEntry {
	m := &forestallpb.IncidentEntry{At: convert.Time(e.at), Kind: e.kind, Severity: e.severity, Operation: string(e.operation)}
	if m.Text = forestall.HideOutput(e.text); !strings.HasSuffix(e.text, e.detail) {
		m.Detail = forestall.HideOutput(e.detail)
	}
	return m
}
