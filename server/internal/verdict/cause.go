package verdict

import (
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/problem"
	"github.com/forestall/forestall/server/internal/facts"
)

// reconnectWithin is how long the instances of a group may need to recover after their dependency has.
const reconnectWithin = 10 * time.Second

// cause returns only what a report or a comparison has shown.
func (in Input) cause(g forestall.Group, v *Verdict) problem.Problem {
	// An instance that runs on a working host may fail because of something else.
	blameless := func(p problem.Problem) bool {
		reached := p.Failure != forestall.ProbeNoConnection && p.Failure != forestall.ProbeRefused
		return p.Kind == problem.LosesWork && p.Cause != problem.ByLink || p.Kind == problem.Busy || p.Kind == problem.Recovering ||
			p.Kind == problem.ProbeFails && reached
	}
	if len(v.Faults) == 0 || slices.ContainsFunc(v.Faults, func(p problem.Problem) bool { return !blameless(p) }) {
		return problem.Problem{}
	}
	for _, id := range g.Spec.DependsOn {
		if p := in.dependencyFault(id); p.Kind != "" {
			return p
		}
	}
	return v.Overload
}

func (in Input) dependencyFault(id forestall.GroupID) problem.Problem {
	g, _ := in.State.Group(id)
	v, p := in.judgeInstances(g), problem.Problem{Kind: problem.DependencyDown, Subject: string(id)}
	returning := func(m Member) bool {
		return m.Lost.Lost >= facts.Noticeable || m.Health == forestall.HealthFailed || in.Now.Sub(m.PhaseSince) < reconnectWithin
	}
	switch {
	case v.Down():
		p.Since = v.Faults[0].Since
	case g.Spec.Stopped(), v.CommitsWait.Kind != "":
	case len(v.Members) > 0 && !slices.ContainsFunc(v.Members, func(m Member) bool { return !returning(m) }):
		p.Note = "fails requests, or has only just returned"
	default:
		return problem.Problem{}
	}
	return p
}
