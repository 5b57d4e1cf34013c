package server

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/spec/specdiff"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/federation/sites"
	"github.com/forestall/forestall/server/scheduler"
)

var _ rpc.ProtectionReporter = backend{}

// Protection implements rpc.ProtectionReporter.
func (b backend) Protection() func(forestall.Group) forestall.Protection {
	s, now := b.node.State(), time.Now().UTC()
	view, units := b.seen.ViewGroups(nil, now), s.Units()
	survey := sync.OnceValue(func() scheduler.Survey {
		view.Nodes = b.seen.ViewNodes(now)
		return scheduler.NewSurvey(s, view, now)
	})
	return func(g forestall.Group) forestall.Protection { // reads only the groups that are asked for
		b.seen.Extend(view, append([]forestall.GroupID{g.Spec.ID}, units[g.Spec.ID]...), now)
		p := survey().Protection(g)
		if p.State != "" {
			p.Exposure = sites.Warning(s, g, now)
		}
		return p
	}
}

// Alerts about risks to groups that are still serving.
const (
	groupUnprotected  = "GroupUnprotected"
	predictionBlocked = "PredictionBlocked"
	configRejected    = "ConfigRejected"
)

const (
	surveyEvery = 5 * time.Second
	// unprotectedAfter gives a new or just moved group time to get its standby.
	unprotectedAfter = 2 * time.Minute
	// maxSurveyAlerts limits each of these alerts, so that they cannot crowd out GroupDown.
	maxSurveyAlerts = fsm.MaxAlerts / 16
)

// surveyResult holds the alerts of the last survey.
type surveyResult struct {
	latest atomic.Pointer[[]forestall.Alert]
}

func (r *surveyResult) alerts() []forestall.Alert {
	if alerts := r.latest.Load(); alerts != nil {
		return *alerts
	}
	return nil
}

// survey checks the protection and configuration status of every group until ctx ends. It
// runs beside the reconcile loop, so that it never delays a failover.
func (l *leader) survey(ctx context.Context) error {
	tick := time.NewTicker(surveyEvery)
	defer tick.Stop()
	s := surveyor{leader: l}
	for {
		select {
		case <-ctx.Done():
			return nil
		case now := <-tick.C:
			l.surveyed.latest.Store(new(s.pass(now.UTC())))
			tick.Reset(min(max(surveyEvery, backgroundShare*time.Since(now)), 30*time.Second))
		}
	}
}

type surveyor struct {
	*leader
	// exposedSince has an entry for each group of the last pass. It is zero unless the
	// group was unprotected.
	exposedSince map[forestall.GroupID]time.Time
}

// pass updates the metrics of every group and returns the alerts.
func (s *surveyor) pass(now time.Time) (alerts []forestall.Alert) {
	state := s.state()
	survey := scheduler.NewSurvey(state, s.seen.View(state, now), now)
	counts := map[string]int{}
	add := func(name string, group forestall.GroupID, format string, args ...any) {
		switch counts[name]++; {
		case counts[name] <= maxSurveyAlerts:
			alerts = append(alerts, forestall.Alert{Name: name, Severity: "warning", Group: group, Summary: fmt.Sprintf(format, args...)})
		case counts[name] == maxSurveyAlerts+1:
			alerts = append(alerts, forestall.Alert{Name: name, Severity: "warning", Summary: fmt.Sprintf("more than %d groups are affected; run forestall group list", maxSurveyAlerts)})
		}
	}
	firing := map[forestall.GroupID]bool{} // a leader change does not restart the delay
	for _, a := range state.Alerts() {
		if a.Name == groupUnprotected && a.Ended.IsZero() {
			firing[a.Group] = true
		}
	}
	previous := s.exposedSince
	s.exposedSince = map[forestall.GroupID]time.Time{}
	for g := range state.Groups() {
		id, p := g.Spec.ID, survey.Protection(g)
		since := previous[id]
		delete(previous, id)
		switch {
		case p.State != forestall.Unprotected, p.Guard == "hold", g.Spec.Policy.Autonomy == forestall.Observe:
			since = time.Time{} // protected, or an operator turned automation off
		case firing[id] || !since.IsZero() && now.Sub(since) >= unprotectedAfter:
			add(groupUnprotected, id, "%s would not survive the loss of its active host: %s; to fix: %s", id, p.Reason, p.Remedy)
		case since.IsZero():
			since = now
		}
		s.exposedSince[id] = since
		if why := survey.DrillProblem(g); why != "" {
			add(predictionBlocked, id, "predictive moves of %s are blocked: %s; to unblock, pass a drill: forestall group drill %[1]s", id, why)
		}
		pending, rejected := s.configuration(state, g)
		if rejected != "" {
			add(configRejected, id, "the spec of %s is not in effect: %s", id, rejected)
		}
		s.metrics.survey.set(id, p.State == forestall.Protected, pending)
	}
	for id := range previous {
		s.metrics.survey.protected.DeleteLabelValues(string(id))
		s.metrics.survey.pending.DeleteLabelValues(string(id))
	}
	return append(alerts, s.fenceAlerts(state, now)...)
}

// configuration counts the resources of g on which the spec is not in effect, and returns
// one of their reload errors.
func (s *surveyor) configuration(state fsm.State, g forestall.Group) (pending int, rejected string) {
	members := state.ResourcesOf(g.Spec.ID)
	for _, r := range members {
		seen, _ := s.seen.Observed(r.ID)
		status, config := specdiff.StatusOf(g.Spec, members, r, seen)
		if specdiff.Worse(status, specdiff.Applied) != specdiff.Applied {
			pending++
		}
		if status == specdiff.Failed {
			rejected = fmt.Sprintf("%s rejected it: %s", r.ID, config.Error)
		}
	}
	return pending, rejected
}

type surveyMetrics struct{ protected, pending *prometheus.GaugeVec }

func newSurveyMetrics(r prometheus.Registerer) surveyMetrics {
	m := surveyMetrics{
		protected: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "forestall_group_protected", Help: "1 if the group would recover automatically from the loss of its active host, otherwise 0.",
		}, []string{"group"}),
		pending: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "forestall_group_config_pending", Help: "Number of the group's resources on which the current spec is not fully in effect.",
		}, []string{"group"}),
	}
	r.MustRegister(m.protected, m.pending)
	return m
}

func (m surveyMetrics) set(group forestall.GroupID, protected bool, pending int) {
	value := 0.0
	if protected {
		value = 1
	}
	m.protected.WithLabelValues(string(group)).Set(value)
	m.pending.WithLabelValues(string(group)).Set(float64(pending))
}

func (m surveyMetrics) clear() {
	m.protected.Reset()
	m.pending.Reset()
}
