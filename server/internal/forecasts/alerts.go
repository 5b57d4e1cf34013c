package forecasts

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/net/expiry"
	"github.com/forestall/forestall/internal/problem"
	"github.com/forestall/forestall/internal/series/forecastwire"
	"github.com/forestall/forestall/scoring/outlook"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/scaling"
)

// Names of alerts.
const (
	AlertForecast = "LimitForecast"
	AlertImminent = "LimitImminent"
	AlertFull     = "NearlyFull"
)

const (
	// AlertAfter is how long the condition of an alert must hold.
	AlertAfter = outlook.AlertAfter
	// urgentAfter replaces AlertAfter if that would use up the operator's time to react.
	urgentAfter = time.Minute
	// endAfter is how long a forecast alert's condition must be absent before the alert
	// resolves. The first reports after a restart of an agent or resource can lack a series.
	endAfter = 2 * time.Minute
	// updateEvery is half of the interval at which an agent's forecasts can change.
	updateEvery = 5 * time.Second
	// imminent is how close a forecast failure must be to require an operator's action, unless
	// the group will be moved automatically.
	imminent = 6 * time.Hour
	// maxAlerts limits the number of forecast alerts, so that they cannot displace alerts about
	// outages.
	maxAlerts = fsm.MaxAlerts / 8
)

// Monitor derives alerts and metrics during one leadership. It is not safe for concurrent use.
type Monitor struct {
	Store  *Store
	Gauges *Gauges
	Fleet  func() Fleet

	started, updated time.Time
	alerts           []forestall.Alert
	absentSince      map[string]time.Time     // since when each firing alert's condition has been absent, by key
	waits            map[string]time.Duration // those that differ from AlertAfter, by key
}

// Wait returns how long the condition of an alert from Update must hold before it fires. It
// returns 0 for any other alert.
func (m *Monitor) Wait(a forestall.Alert) time.Duration {
	if a.Name != AlertForecast && a.Name != AlertImminent {
		return 0
	}
	if wait, differs := m.waits[a.Key()]; differs {
		return wait
	}
	return AlertAfter
}

// Update sets the gauges, and returns the alerts whose conditions hold or have only just ended. Most
// calls return the result of an earlier one, which the caller must not modify.
func (m *Monitor) Update(now time.Time) []forestall.Alert {
	if m.started.IsZero() {
		m.started = now
	} else if now.Sub(m.updated).Abs() < updateEvery {
		return m.alerts
	}
	fleet := m.Fleet()
	all := m.Store.List(fleet, Query{}, now)
	m.Gauges.Set(all)
	m.Gauges.setModels(m.Store.fleetModels(now))
	m.updated, m.alerts = now, m.prolong(fleet.Local, m.conditions(fleet, all, now), now)
	return m.alerts
}

// prolong keeps forecast alerts firing until their condition has been absent for endAfter. A
// new leader starts that delay only once the alert's node has reported.
func (m *Monitor) prolong(s fsm.State, alerts []forestall.Alert, now time.Time) []forestall.Alert {
	holds, absentSince := map[string]bool{}, map[string]time.Time{}
	for _, a := range alerts {
		holds[a.Key()] = true
	}
	for _, a := range s.Alerts() {
		if a.Name != AlertForecast && a.Name != AlertImminent && a.Name != AlertFull || !a.Ended.IsZero() || holds[a.Key()] {
			continue
		}
		since, known := m.absentSince[a.Key()]
		_, nodeExists := s.Node(a.Node)
		if awaited := nodeExists && !m.Store.has(a.Node) && now.Sub(m.started) < keptFor; awaited || !known {
			since = now
		}
		if absentSince[a.Key()] = since; now.Sub(since) < endAfter {
			alerts = append(alerts, a)
		}
	}
	m.absentSince = absentSince
	return alerts
}

// Prolongs reports whether an alert still fires although its condition has ended.
func (m *Monitor) Prolongs(key string) bool {
	since, absent := m.absentSince[key]
	return absent && since.Before(m.updated)
}

// conditions returns the alerts whose conditions hold for the result of List.
func (m *Monitor) conditions(fleet Fleet, all []*forestallpb.SeriesForecast, now time.Time) []forestall.Alert {
	m.waits = map[string]time.Duration{}
	s, alerts := fleet.Local, m.dateAlerts(fleet.Dates(Query{}, now), now)
	for _, f := range all {
		if len(alerts) >= maxAlerts {
			break
		}
		if f.GetSource() == expiry.Source {
			continue
		}
		if f.GetSource() == scaling.Source {
			alerts = append(alerts, m.demandAlerts(f, now)...)
			continue
		}
		owner := cmp.Or(f.GetResource(), f.GetNode())
		about := func(name, severity, summary string) forestall.Alert {
			return forestall.Alert{
				Name: name, Severity: severity, Summary: summary + culpritsText(f),
				Group: forestall.GroupID(f.GetGroup()), Node: forestall.NodeID(f.GetNode()), Subject: owner + "/" + f.GetSeries(),
			}
		}
		firing := func(name string) bool {
			a, known := s.Alert(about(name, "", "").Key())
			return known && a.Ended.IsZero()
		}
		if f.GetNearlyFull() {
			alerts = append(alerts, about(AlertFull, "warning",
				fmt.Sprintf("%s of %s is at %.1f %% of its limit: %s", f.GetSeries(), owner, 100*f.GetValue()/f.GetLimit(), f.GetReason())))
		}
		left, used := f.GetExpected().AsTime().Sub(now), f.GetValue()/f.GetLimit()
		dated := outlook.Forecast{Earliest: f.GetEarliest().GetSeconds(), Expected: f.GetExpected().GetSeconds(), Confidence: f.GetConfidence(), Lasted: int64(f.GetGrowthSeconds()), Growth: outlook.Growth(f.GetGrowth())}
		for i, r := range f.GetRisks()[:min(len(f.GetRisks()), len(dated.Risks))] {
			dated.Risks[i] = r.GetProbability()
		}
		if f.GetExpected() == nil || !dated.Alarming(now.Unix(), used, firing(AlertForecast)) {
			continue
		}
		// After a move, the source keeps its trend for a while, although it has no clients.
		if r, ok := s.Resource(forestall.ResourceID(f.GetResource())); ok && (r.Phase == forestall.Quarantine || r.Phase == forestall.Retiring) {
			continue
		}
		limit := problem.Problem{Kind: problem.Limit, Subject: owner, Name: f.GetSeries(), Probability: f.GetConfidence(), When: new(forecastwire.TimeLeft(f, now))}
		summary := fmt.Sprintf("%s: %s. Plan: %.400s", limit.Sentence(now), f.GetReason(), cmp.Or(f.GetPlan().GetSummary(), "none yet"))
		warning := about(AlertForecast, "warning", summary)
		if alerts = append(alerts, warning); isUrgent(f, left) {
			m.waits[warning.Key()] = urgentAfter
		}
		begins := left <= imminent && dated.Alarming(now.Unix(), used, false)
		if !f.GetPlan().GetAutomatic() && (begins || left <= 2*imminent && firing(AlertImminent)) {
			alerts = append(alerts, about(AlertImminent, "critical", summary))
		}
	}
	return alerts[:min(len(alerts), maxAlerts)]
}

// isUrgent reports whether the warning about f waits only for urgentAfter.
func isUrgent(f *forestallpb.SeriesForecast, left time.Duration) bool {
	if f.GetCause() == string(forestall.CauseWorkload) { // no move averts the failure
		return left < 3*AlertAfter
	}
	// NodeAtRisk already reports a host's series, except for those that name a mount point.
	inNodeScore := f.GetResource() == "" && !strings.Contains(f.GetSeries(), " /")
	// A dump or a download also heads for the limit, but usually ends far below it.
	return !inNodeScore && left < AlertAfter && f.GetValue() >= f.GetLimit()/2
}
