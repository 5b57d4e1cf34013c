package reconcile

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// horizonsUntilRefuted is how many horizons a source must survive before its prediction is
// refuted. It is more than one, because a source has less load after a move and so fails
// later.
const horizonsUntilRefuted = 4

// labelOutcomes commits the outcomes of predictions as they become known.
func (l *Loop) labelOutcomes(ctx context.Context, now time.Time) {
	for _, c := range l.outcomes(l.cfg.State(), now) {
		what := ""
		switch c := c.(type) {
		case fsm.LabelOperation:
			if what = string(c.ID); c.Outcome.LeadTime > 0 {
				l.cfg.Listener.Foretold(c.Outcome.LeadTime.D())
			}
		case fsm.RecordDecision:
			what = string(c.Decision.ID)
		}
		if err := l.Commit(ctx, c); err != nil {
			l.cfg.Log.Warn("outcome not committed", "operation", what, "err", err)
		}
	}
}

// outcomes returns the commands that label ended predictive operations and recommendations.
func (l *Loop) outcomes(s fsm.State, now time.Time) (all []fsm.Command) {
	for op := range s.Unlabelled() {
		p := prediction{group: op.Group, source: op.Source, id: op.ID, made: op.CreatedAt, from: op.EndedAt, horizon: op.Horizon}
		if op.Kind == forestall.PreProvision { // provisioning does not affect the source
			p.from = op.CreatedAt
		}
		out, known := l.outcome(s, p, now)
		switch _, intended := l.censorIntended(op.Source, op.CreatedAt); {
		case intended:
		case op.Escalated && !op.Final.Known(): // a source with a final position stopped cleanly
			out, known = forestall.Outcome{Label: forestall.Verified, Reason: fmt.Sprintf("%s failed during the switchover", op.Source)}, true
		case out.Label == forestall.Verified && op.Kind == forestall.Switchover && op.State == forestall.Succeeded:
			out.LeadTime = forestall.Duration(out.At.Sub(op.EndedAt))
		case op.Horizon > 0 && op.Kind != forestall.PreProvision && op.State == forestall.Succeeded:
			out, known = forestall.Outcome{Label: forestall.Censored, Reason: fmt.Sprintf("%s was moved long before its predicted failure, so the outcome is unknown", op.Source)}, true
		}
		if out.At = now; known {
			all = append(all, fsm.LabelOperation{ID: op.ID, Outcome: out})
		}
	}
	if l.recommendations == nil { // load those of earlier leaders
		l.recommendations = map[forestall.DecisionID]bool{}
		for d := range s.Decisions() {
			l.trackRecommendation(d)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(l.recommendations)) {
		d, kept := s.Decision(id)
		if !kept || d.Outcome != nil {
			delete(l.recommendations, id)
			continue
		}
		if out, known := l.outcome(s, prediction{group: d.Group, source: d.Source, made: d.At, from: d.At, horizon: d.Horizon}, now); known {
			out.At, d.Outcome = now, &out
			all = append(all, fsm.RecordDecision{Decision: d})
		}
	}
	return all
}

// trackRecommendation remembers a predictive recommendation until its outcome is known.
func (l *Loop) trackRecommendation(d forestall.Decision) {
	if l.recommendations != nil && unlabelledRecommendation(d) {
		l.recommendations[d.ID] = true
	}
}

// unlabelledRecommendation reports whether d recommends acting on its own source's predicted
// failure, and has no outcome yet.
func unlabelledRecommendation(d forestall.Decision) bool {
	return d.Predictive && d.ForGroup == "" && d.Source != "" && d.Outcome == nil && strings.HasPrefix(d.Class, "recommend-")
}

// prediction is a forecast that resource source will fail within the horizon, which starts at
// the time in from.
type prediction struct {
	group   forestall.GroupID
	source  forestall.ResourceID
	id      forestall.OperationID // the operation that acted on it, if any
	made    time.Time
	from    time.Time
	horizon forestall.Duration // of its long-term forecast, if any
}

// outcome is like p.outcome, but censors a prediction whose source was stopped on purpose.
func (l *Loop) outcome(s fsm.State, p prediction, now time.Time) (forestall.Outcome, bool) {
	if out, intended := l.censorIntended(p.source, p.made); intended {
		return out, true
	}
	return p.outcome(s, now)
}

// treated returns the remedy command that may have removed the source's risk, and whether it is known
// to have done so.
func (p prediction) treated(s fsm.State, g forestall.Group) (by forestall.OperationID, cured bool) {
	for op := range s.History(p.group) {
		manualRemedy := op.Kind == forestall.Remedy && op.Source == p.source && op.RequestedBy != fsm.ActorPlanner
		if manualRemedy && op.State == forestall.Succeeded && !op.EndedAt.Before(p.from) {
			by = op.ID
		}
	}
	// Include remedy commands from shortly before the prediction. A command may end just before
	// the prediction is recorded, or be overtaken by the predictive operation.
	since := p.made.Add(-time.Minute)
	for _, a := range g.Remedies {
		if a.Remedy == forestall.RemedyCommand && a.Resource == p.source && a.At.After(since) && a.Result != forestall.RemedyIneffective {
			if by = a.Operation; a.Result == forestall.RemedyCured {
				return by, true
			}
		}
	}
	return by, false
}

// outcome returns the outcome of p, or false if it is not known yet. For a verified
// prediction, At is when the source failed.
func (p prediction) outcome(s fsm.State, now time.Time) (forestall.Outcome, bool) {
	result := func(label forestall.OutcomeLabel, at time.Time, format string, args ...any) (forestall.Outcome, bool) {
		return forestall.Outcome{Label: label, Reason: fmt.Sprintf(format, args...), At: at}, true
	}
	g, _ := s.Group(p.group)
	command, cured := p.treated(s, g)
	if cured {
		return result(forestall.Censored, now, "%s removed the risk, so it is unknown whether %s would have failed", command, p.source)
	}
	for op := range s.History(p.group) {
		if op.Kind == forestall.RollingRestart && op.Source == "" {
			op.Source = p.source
		}
		if op.Source != p.source || op.ID == p.id || op.CreatedAt.Before(p.from) {
			continue
		}
		switch op.Kind {
		case forestall.Restart, forestall.Failover, forestall.Switchover, forestall.Failback, forestall.Migrate, forestall.RollingRestart, forestall.Rollout:
		default: // this kind does not affect the source
			continue
		}
		switch {
		case op.Outcome != nil:
			return result(op.Outcome.Label, op.CreatedAt, "%s: %s", op.ID, op.Outcome.Reason)
		case op.Predictive: // wait for the outcome of that operation, which applies here too
			return forestall.Outcome{}, false
		case op.RequestedBy == fsm.ActorPlanner && (op.Kind == forestall.Restart || op.Kind == forestall.Failover):
			return result(forestall.Verified, op.CreatedAt, "%s failed %s later, which triggered %s", p.source, op.CreatedAt.Sub(p.from).Round(time.Millisecond), op.ID)
		}
		return result(forestall.Censored, op.CreatedAt, "%s by %s intervened, so it is unknown whether %s would have failed", op.ID, op.RequestedBy, p.source)
	}
	r, there := s.Resource(p.source)
	// One failure in ten comes after the upper bound of a long-term forecast, so wait twice its
	// horizon before refuting it.
	due := max(horizonsUntilRefuted*g.Spec.WithDefaults().Policy.Horizon.D(), 2*p.horizon.D())
	switch age := now.Sub(p.from); {
	case !there || g.Deleting:
		return result(forestall.Censored, now, "%s was removed, so the outcome is unknown", p.source)
	case r.Phase == forestall.Retiring: // an intended stop is not a failure
	case r.Tier == forestall.Warm && g.Spec.Capabilities().FixedMembers:
		return result(forestall.Censored, now, "%s was stopped to become a standby, so the outcome is unknown", p.source)
	case r.Health == forestall.HealthFailed && r.HealthSince.After(p.from):
		return result(forestall.Verified, r.HealthSince, "%s failed %s later: %s", p.source, r.HealthSince.Sub(p.from).Round(time.Millisecond), r.Reason)
	case !r.IsActive() && g.Spec.IsWorker():
		return result(forestall.Censored, now, "%s was stopped after it was replaced, so the outcome is unknown", p.source)
	case age > due && command != "":
		return result(forestall.Censored, now, "%s may have removed the risk, so it is unknown whether %s would have failed", command, p.source)
	case age > due:
		return result(forestall.Refuted, now, "%s had not failed %s later", p.source, age.Round(time.Second))
	}
	return forestall.Outcome{}, false
}
