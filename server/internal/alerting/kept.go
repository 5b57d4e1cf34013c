package alerting

import (
	"cmp"
	"fmt"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/fsm"
)

const filesKept = "FilesKept"

// keptAlerts returns an alert for each set of kept files. One about a node that has not reported to
// this leader keeps firing.
func (m *Monitor) keptAlerts(s fsm.State, now time.Time) (alerts []forestall.Alert) {
	if m.cfg.Kept == nil {
		return nil
	}
	raised := map[string]bool{}
	add := func(a forestall.Alert) {
		if !raised[a.Key()] {
			alerts, raised[a.Key()] = append(alerts, a), true
		}
	}
	for r := range s.Resources() {
		if f := m.cfg.Kept.InPlace(s, r, m.cfg.Evidence.Observed, now); f != nil {
			add(keptAlert(s, f))
		}
	}
	for _, f := range m.cfg.Kept.SetAside(s, "") {
		add(keptAlert(s, f))
	}
	for _, a := range s.Alerts() {
		if _, exists := s.Node(a.Node); a.Name == filesKept && a.Ended.IsZero() && exists {
			_, known := m.cfg.Kept.On(a.Node)
			if n, _ := m.cfg.Evidence.Node(a.Node, now); !known && !n.Connected {
				add(a)
			}
		}
	}
	if len(alerts) > maxSurveyAlerts {
		summary := fmt.Sprintf("more than %d sets of files are kept; forestall node list -o json lists them", maxSurveyAlerts)
		alerts = append(alerts[:maxSurveyAlerts], forestall.Alert{Name: filesKept, Severity: "warning", Summary: summary})
	}
	return alerts
}

func keptAlert(s fsm.State, f *forestallpb.KeptFiles) forestall.Alert {
	a := forestall.Alert{
		Name: filesKept, Severity: "warning", Node: forestall.NodeID(f.GetNode()), Subject: fmt.Sprintf("%.100s", cmp.Or(f.GetId(), f.GetResource())),
		Summary: fmt.Sprintf("files of %.63s are kept in %.300s on %s: %.200s", f.GetResource(), f.GetPath(), f.GetNode(), f.GetReason()),
	}
	if f.GetId() != "" {
		a.Summary += fmt.Sprintf("; copy what you need, then run %.200s", f.GetCommand())
	}
	if g, exists := s.Group(forestall.GroupID(f.GetGroup())); exists {
		a.Group = g.Spec.ID
	}
	return a
}
