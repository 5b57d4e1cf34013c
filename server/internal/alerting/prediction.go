package alerting

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/problem"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/scheduler"
)

const (
	nodeAtRisk        = "NodeAtRisk"
	seriesMissing     = "SeriesMissing"
	failureNotAverted = "FailureNotAverted"
)

// predictionAlerts reports risky nodes, missing series and predicted failures that no
// move averts.
func (in ruleInput) predictionAlerts() (out []forestall.Alert) {
	for _, d := range in.decisions {
		if summary := in.notAverted(d); summary != "" && d.Class != scheduler.ClassStopped {
			out = append(out, forestall.Alert{Name: failureNotAverted, Severity: "critical", Group: d.Group, Summary: summary})
		}
	}
	out = in.byHost(out)
	if in.host == nil {
		return out
	}
	warned := map[forestall.GroupID]bool{}
	for n := range in.state.Nodes() {
		h := in.host(n.ID, in.now)
		if h == nil {
			continue
		}
		if r := h.Risk; r.Percent >= forestall.RiskyNodePercent && len(r.Why) > 0 {
			out = append(out, forestall.Alert{
				Name: nodeAtRisk, Severity: "warning", Node: n.ID, Subject: string(n.ID),
				Summary: fmt.Sprintf("%s has a node score of %.0f: %.400s", n.ID, r.Percent, r.Why[0].Reason),
			})
		}
		for _, w := range h.Watched {
			if w.State != forestall.WatchMissing {
				continue
			}
			// Alert only on active instances. A standby may lack a series because it is frozen, or
			// has not created its counters yet.
			if r, ok := in.state.Resource(w.Resource); ok && r.Node == n.ID && r.IsActive() && !r.Stopped && r.Health != forestall.HealthFailed && !warned[r.Group] {
				warned[r.Group] = true
				out = append(out, forestall.Alert{
					Name: seriesMissing, Severity: "warning", Group: r.Group,
					Summary: fmt.Sprintf("the score of %s lacks %.200s: %.400s", r.ID, w.Series, w.Detail),
				})
			}
		}
	}
	return out
}

// notAverted describes a predicted failure in the group of decision d for which no operation
// is running or recommended. It returns "" if there is none.
func (in ruleInput) notAverted(d forestall.Decision) string {
	helps := func(k forestall.OperationKind) bool { return needsAttention(k) || isMove(k) }
	_, held := in.held[forestall.Alert{Name: failureNotAverted, Group: d.Group}.Key()]
	if !held && len(in.held) > 0 {
		_, held = in.held[hostAlert(forestall.Alert{Name: failureNotAverted}, in.failingHost(d.Group)).Key()]
	}
	if d.Class == "steady" && !held || d.Class == scheduler.ClassRemedyWait || helps(d.Operation) || helps(forestall.OperationKind(strings.TrimPrefix(d.Class, "recommend-"))) {
		return ""
	}
	g, ok := in.state.Group(d.Group)
	if op, busy := in.state.Operation(g.Operation); !ok || g.Deleting || g.Spec.Stopped() || busy && !op.State.Final() && helps(op.Kind) {
		return ""
	}
	policy := g.Spec.WithDefaults().Policy
	threshold := policy.Activate
	if held || in.isFiring(failureNotAverted, g) {
		threshold = policy.Clear
	} else if d.Class == "too-late" {
		threshold = policy.PreProvision
	}
	for _, r := range in.state.ResourcesOf(d.Group) {
		s := in.view.Scores[r.ID]
		_, maintained := in.state.HoldAt(in.now, forestall.Maintenance, d.Group, r.ID)
		predicted := s.Permille >= 10*threshold && !s.Hard && !s.Slow && in.now.Sub(s.At) <= evidence.TTL &&
			slices.Contains([]forestall.CauseClass{forestall.CauseHost, forestall.CauseWorkload}, s.Cause)
		if !predicted || policy.Prediction == "off" || maintained || !r.IsActive() || r.Health == forestall.HealthFailed {
			continue
		}
		risk := problem.Problem{
			Kind: problem.Forecast, Subject: string(r.ID), Probability: float64(s.Permille) / 1000, Within: cmp.Or(s.LongHorizon, policy.Horizon).D(), Note: problem.Gist(s.Why),
		}
		if in.risk != nil {
			if dated, ok := in.risk(&r, policy); ok {
				risk = dated
			}
		}
		return fmt.Sprintf("%s; no move can avert that: %.800s", risk.Sentence(in.now), d.Reason)
	}
	return ""
}
