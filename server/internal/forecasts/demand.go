package forecasts

import (
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/problem"
	"github.com/forestall/forestall/internal/series/forecastwire"
	"github.com/forestall/forestall/scoring/outlook"
	"github.com/forestall/forestall/server/internal/scaling"
)

// demandAfter is the least time for which an overload must be forecast before its alert fires.
const demandAfter = 15 * time.Second

// demandRows returns the selected forecasts of demand against capacity.
func (fleet Fleet) demandRows(q Query, now time.Time) []*forestallpb.SeriesForecast {
	if fleet.Demand == nil {
		return nil
	}
	all := fleet.Demand.Forecasts(func(g forestall.GroupID) bool { return q.includes(fleet.Local, g) }, q.Charts, now)
	return slices.DeleteFunc(all, func(f *forestallpb.SeriesForecast) bool { return !q.All && f.GetStatus() == outlook.Steady })
}

// demandAlerts returns the alerts for an overload that automatic scaling will not avert. One that has
// begun has its own critical alert.
func (m *Monitor) demandAlerts(f *forestallpb.SeriesForecast, now time.Time) []forestall.Alert {
	if f.GetSeries() != scaling.Series || f.GetPlan() == nil || f.GetPlan().GetAutomatic() {
		return nil
	}
	left, when := f.GetExpected().AsTime().Sub(now), "is at its capacity"
	if left > 0 {
		when = "may be overloaded "
		if f.GetConfidence() >= scaling.Clear { // a grade, and not a probability
			when = "will probably be overloaded "
		}
		when += problem.Date(now, forecastwire.TimeLeft(f, now))
	}
	a := forestall.Alert{
		Name: AlertForecast, Severity: "warning", Group: forestall.GroupID(f.GetGroup()), Subject: f.GetGroup() + "/" + f.GetSeries(),
		Summary: fmt.Sprintf("%s %s: %s. Plan: %.400s", f.GetGroup(), when, f.GetReason(), f.GetPlan().GetSummary()),
	}
	m.waits[a.Key()] = min(max(left/10, demandAfter), AlertAfter)
	alerts := []forestall.Alert{a}
	if a.Name, a.Severity = AlertImminent, "critical"; left > 0 && left <= imminent && f.GetConfidence() >= scaling.Clear {
		alerts = append(alerts, a)
	}
	return alerts
}
