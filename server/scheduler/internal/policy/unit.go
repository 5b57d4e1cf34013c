package policy

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/scheduler/internal/guards"
	"github.com/forestall/forestall/server/scheduler/internal/placement"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

func followUnit(k *situation.Group) situation.Proposal {
	m := k.In.Unit.Move
	return moveToward(k, m.To, m.Group, fmt.Sprintf("its dependent groups are moving to %s: %s", m.To, m.Reason))
}

// departingGroup returns a related group that is about to move to another environment and
// needs this group to act first, either by moving or by provisioning a standby there.
func departingGroup(k *situation.Group) *situation.RelatedGroup {
	u := k.In.Unit
	if u == nil || u.Move != nil || k.MoveDue() {
		return nil
	}
	return k.FindRelated(func(o situation.RelatedGroup) bool {
		first := !slices.ContainsFunc(u.Before, func(b situation.RelatedGroup) bool { return b.ActiveOutside(o.Leaves) })
		return o.Leaves != "" && o.Leaves != k.Source.Environment && (first || len(k.StandbysIn(o.Leaves)) == 0)
	})
}

func moveWithUnit(k *situation.Group) situation.Proposal {
	o := departingGroup(k)
	return moveToward(k, o.Leaves, o.Group, "moving together with "+o.Risk)
}

// moveToward moves the group to env on behalf of a related group, or first provisions a
// standby there.
func moveToward(k *situation.Group, env forestall.EnvironmentID, related forestall.GroupID, why string) situation.Proposal {
	p := situation.Proposal{Act: true, Kind: forestall.Switchover, Source: k.Source, Destination: guards.BestStandby(k, forestall.Switchover, k.Source, env), Predictive: true, ForGroup: related, Why: why}
	if p.Destination != nil {
		return p
	}
	there := func(m *situation.Member) bool { return m.Environment == env }
	named, tier := env == k.In.Spec.Home, k.DefaultTier()
	for _, r := range k.In.Spec.Standbys {
		if r.Environment == env {
			named, tier = true, r.Tier
			break
		}
	}
	switch {
	case rejoinCandidate(k) != nil || slices.ContainsFunc(slices.Concat(k.Provisioning, k.Unready, k.FailedStandbys), there):
		return situation.Proposal{Why: fmt.Sprintf("%s; its standby in %s is not ready yet", why, env)}
	case !named:
		return situation.Proposal{Why: fmt.Sprintf("%s; it has no standby in %s and no standby rule for that environment", why, env)}
	}
	p.Kind, p.Predictive, p.Source, p.Place = forestall.PreProvision, false, k.CopySource(), placement.In(k, env, tier)
	p.Place.Checks = append(p.Place.Checks, placement.OtherDomain(k, env), placement.Spend(k, p.Place.Hourly))
	return p
}

// lacksStandbyForUnit reports whether a related group may have to move, and this group lacks a
// standby with which to follow it.
func lacksStandbyForUnit(k *situation.Group) bool {
	return k.RelatedAtRisk() != nil && scoreRules(k) != nil
}

func scoreRules(k *situation.Group) []forestall.StandbyRule {
	return k.UnmetRules(func(r forestall.StandbyRule) bool { return !r.When.Always })
}

func provisionForUnit(k *situation.Group) situation.Proposal {
	return situation.Proposal{
		Act: true, Kind: forestall.PreProvision, Source: k.CopySource(), Place: placement.ByRules(k, scoreRules(k), false), ForGroup: k.RelatedAtRisk().Group,
		Why: "the group may have to move together with " + k.RelatedAtRisk().Risk,
	}
}

// describeFollowers lists the dependent groups that will move after the first one, as a suffix
// for the decision's reason.
func describeFollowers(k *situation.Group, p situation.Proposal) string {
	var all []forestall.GroupID
	if p.Act && situation.StartsUnitMove(k, p) {
		for _, o := range k.In.Unit.After {
			if o.ActiveOutside(situation.Target(p)) {
				all = append(all, o.Group)
			}
		}
	}
	if all == nil {
		return ""
	}
	return "; moving next: " + facts.Names(all)
}
