package policy

import (
	"cmp"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler/internal/guards"
	"github.com/forestall/forestall/server/scheduler/internal/placement"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// ClassSpecChanged is the class of a decision to roll out a changed process configuration.
const ClassSpecChanged = "spec-changed"

// PlainRollout returns the parameters of a rollout without canary analysis.
func PlainRollout(artifact string) *forestall.RolloutSpec {
	return &forestall.RolloutSpec{Artifact: artifact, Steps: []int{100}, Soak: forestall.Duration(10 * time.Second)}
}

// PendingVersion returns the version to roll out automatically, or nil.
func PendingVersion(s fsm.State, g forestall.Group) *forestall.Version {
	v := g.Revisions
	if _, assumed := s.Assumed(g.Spec.ID); assumed || len(v.Earlier) == 0 || v.Error != "" || !g.Spec.RollsOutChanges() {
		return nil
	}
	if !slices.ContainsFunc(s.ResourcesOf(g.Spec.ID), func(r forestall.Resource) bool { return r.IsActive() && r.Revision != v.Latest }) {
		return nil
	}
	return &forestall.Version{Artifact: g.Spec.Process.Artifact, Revision: v.Latest}
}

func specChanged(k *situation.Group) bool { return k.In.Status.Pending != nil && !k.MoveDue() }

func rollOutSpec(k *situation.Group) situation.Proposal {
	p := NextRound(k, forestall.RolloutProgress{To: *k.In.Status.Pending}, nil, "")
	p.Why = "the process configuration has changed"
	return p
}

// requestedRound completes an operator's request for a rollout of the whole group. p holds the
// resources that the operator named.
func requestedRound(k *situation.Group, p situation.Proposal) situation.Proposal {
	a := k.In.Asked
	if a.Source != "" && p.Source == nil {
		return p
	}
	next := NextRound(k, *a.Progress, p.Source, a.Environment)
	if p.Source = cmp.Or(next.Source, guards.WorstActive(k, false)); a.Destination == "" {
		p.Destination, p.Place = next.Destination, next.Place
	}
	if k.In.Status.NeedsRescue {
		p.Why += "; no instance works, so there is no canary analysis unless one recovers"
	}
	if a.Baseline && p.Place != nil {
		p.Baseline = placement.Baseline(k, p.Place)
	}
	return p
}

// NextRound proposes the next replacement of a rollout. source and env are optional. A rollback reuses
// the quarantined instances that have not failed, until one of its rounds fails.
func NextRound(k *situation.Group, progress forestall.RolloutProgress, source *situation.Member, env forestall.EnvironmentID) situation.Proposal {
	p := situation.Proposal{Act: true, Kind: forestall.Rollout, Source: cmp.Or(source, nextOutdated(k, progress))}
	if p.Source == nil {
		return p
	}
	env = cmp.Or(env, p.Source.Environment)
	if (progress.Undo || progress.Reverting != "") && progress.Failures == 0 && !k.In.Status.Worker { // a quarantined worker is being stopped
		for _, m := range k.Quarantined {
			works := m.Health == forestall.Healthy && m.Seen.Running == "yes" || m.Stopped && m.Health != forestall.HealthFailed
			usable := works && k.AgentAvailable(m) && k.HoldOnNode(m.Environment, m.Node) == nil
			if usable && m.Version() == progress.Target() && m.Environment == env && (p.Destination == nil || m.PhaseSince.After(p.Destination.PhaseSince)) {
				p.Destination = m
			}
		}
	}
	if p.Destination == nil {
		p.Place = placement.Successor(k, progress, p.Source, env)
	}
	return p
}

// nextOutdated returns the instance to replace next, or nil. Failed instances go first, but cannot be
// compared with a canary. Next are those on full hosts without an updated instance: each frees a slot
// where one is needed, so that a single free slot is enough to keep the spread.
func nextOutdated(k *situation.Group, progress forestall.RolloutProgress) *situation.Member {
	all := slices.DeleteFunc(slices.Clone(k.Active), func(m *situation.Member) bool { return !progress.Replaces(m.Resource) })
	if len(all) == 0 {
		return nil
	}
	canary, vacated := !progress.Proven && progress.Reverting == "", placement.WithoutEvictable(k)
	postponed := func(m *situation.Member) bool { return (m.Health == forestall.HealthFailed) == canary }
	hasRoom := func(m *situation.Member) bool { return vacated.Node(m).Used < vacated.Node(m).Slots }
	return slices.MinFunc(all, func(a, b *situation.Member) int {
		return cmp.Or(situation.TrueLast(postponed(a), postponed(b)), placement.Crowding(k, progress, a, a.Node)/len(k.Active)-placement.Crowding(k, progress, b, b.Node)/len(k.Active),
			situation.TrueLast(hasRoom(a), hasRoom(b)), k.Severity(b)-k.Severity(a))
	})
}
