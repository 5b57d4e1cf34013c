package scheduler

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

const (
	// A remedy that was ineffective suspendAfter times in a row is suspended for suspendFor.
	// Each further failure doubles the suspension.
	suspendAfter = 2
	suspendFor   = 24 * time.Hour
)

// settleTime is how long a command has to take effect.
func settleTime(p forestall.Policy) time.Duration {
	return min(max(p.HoldDown.D(), 15*time.Second), 5*time.Minute)
}

// relapseTime returns how long a risk must stay away for a move to count as effective. If the
// risk returns sooner, the cool-down blocks the next move, so moving cannot keep the group
// running.
func relapseTime(p forestall.Policy) time.Duration {
	return max(settleTime(p), min(p.CoolDown.D(), time.Hour))
}

// SuspendedUntil returns until when a remedy is not used for a signal, and how often in a row it
// has been ineffective. The time is zero if it is not suspended.
func SuspendedUntil(attempts []forestall.RemedyAttempt, signal string, kind forestall.RemedyKind) (until time.Time, failures int) {
	var last time.Time
	for _, a := range attempts {
		switch {
		case a.Signal != signal || a.Remedy != kind || a.Outdated:
		case a.Result == forestall.RemedyCured:
			failures = 0
		case a.Result == forestall.RemedyIneffective:
			failures, last = failures+1, a.At
		}
	}
	if failures < suspendAfter {
		return until, failures
	}
	return last.Add(suspendFor << min(failures-suspendAfter, 2)), failures
}

func (k *situation) notSuspended(signal string, kind forestall.RemedyKind) forestall.Guard {
	until, failures := SuspendedUntil(k.in.Remedies, signal, kind)
	if !k.in.Now.Before(until) {
		return forestall.Guard{Name: guardRemedy, OK: true}
	}
	return guard(guardRemedy, false, fmt.Sprintf("the remedy %s did not remove the risk of %s in the last %d attempts", kind, signal, failures), "a remedy that removes the risk",
		"fix the cause, change the group spec, or wait until "+until.Format(time.RFC3339))
}

// riskOf returns the score, in permille, that the series matching signal would give alone. The
// resource's and the host's series of the same name count as one risk.
func riskOf(s *Score, signal string) (permille int) {
	for _, r := range s.Risks {
		if r.matches(signal) || r.matches("host."+signal) || r.matches(strings.TrimPrefix(signal, "host.")) {
			permille = max(permille, r.Permille)
		}
	}
	return permille
}

func hasPendingRemedy(g forestall.Group) bool {
	return slices.ContainsFunc(g.Remedies, func(a forestall.RemedyAttempt) bool { return a.Result == forestall.RemedyPending })
}

// evaluateRemedies returns the commands that record the result of each pending remedy attempt
// whose outcome is now known.
func evaluateRemedies(s fsm.State, v View, g forestall.Group, now time.Time) (all []fsm.Command) {
	for _, a := range g.Remedies {
		if a.Result != forestall.RemedyPending {
			continue
		}
		r, exists := s.Resource(a.Resource)
		p := newAssessment(r, new(g.Spec.WithDefaults()), v, nil, now)
		result, reason := forestall.RemedyUnknown, string(a.Resource)+" was removed"
		if exists {
			result, reason = p.evaluateRemedy(a)
		}
		if result != forestall.RemedyPending {
			all = append(all, fsm.JudgeRemedy{Group: g.Spec.ID, Operation: a.Operation, Result: result, Reason: reason})
		}
	}
	return all
}

func (p *assessment) evaluateRemedy(a forestall.RemedyAttempt) (forestall.RemedyResult, string) {
	age, moved, period := p.now.Sub(a.At), a.Remedy != forestall.RemedyCommand, settleTime(p.policy)
	if moved {
		period = relapseTime(p.policy)
	}
	switch {
	case p.Health == forestall.HealthFailed:
		return forestall.RemedyUnknown, string(p.ID) + " failed before the result was known"
	case moved && !p.IsActive():
		return forestall.RemedyUnknown, string(p.ID) + " is no longer active"
	case age > period+10*time.Minute:
		return forestall.RemedyUnknown, "there were no reports about " + string(p.ID)
	case !p.scored() || !p.leaderWarmedUp():
		return forestall.RemedyPending, ""
	}
	risk := riskOf(p.score, a.Signal)
	observed := fmt.Sprintf("%s scored %s on %s after %s", a.Signal, pct(risk), p.ID, age.Round(time.Second))
	switch {
	case moved && risk >= 10*p.policy.PreProvision && sustainedAbove(p.score, p.policy.Activate, p.policy.Suspicion):
		return forestall.RemedyIneffective, observed
	case age < period:
		return forestall.RemedyPending, ""
	case risk < 10*p.policy.Clear:
		return forestall.RemedyCured, observed
	case moved:
		return forestall.RemedyUnknown, observed
	}
	return forestall.RemedyIneffective, observed
}
