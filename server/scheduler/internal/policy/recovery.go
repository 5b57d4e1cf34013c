package policy

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/scheduler/internal/guards"
	"github.com/forestall/forestall/server/scheduler/internal/placement"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// failoverTarget returns the default destination of a manual failover: the best standby if its
// node is connected, or else the connected resource that is likely to have the most data.
func failoverTarget(k *situation.Group, p situation.Proposal) *situation.Member {
	best := guards.BestStandby(k, forestall.Failover, p.Source)
	if home := guards.BestStandby(k, forestall.Failover, nil, k.In.Spec.Home); k.FollowsExternal() && home != nil && k.Running(home) {
		best = home
	}
	if k.MultiWriter() || best != nil && k.Node(best).Connected {
		return best
	}
	former := slices.SortedStableFunc(slices.Values(k.Quarantined), func(a, b *situation.Member) int { return b.PhaseSince.Compare(a.PhaseSince) })
	var promoting []*situation.Member
	for i, m := range k.In.Members {
		if facts.Unfenced(&m.Resource) {
			promoting = append(promoting, &k.In.Members[i])
		}
	}
	all := slices.Concat(k.Standbys, k.Unready, k.Provisioning, k.FailedStandbys, promoting, former)
	if k.Interrupted() != nil {
		all = slices.Concat(former, promoting, all)
	}
	for _, m := range all {
		if fsm.Promotable(m.Resource) && !m.Standby.NoPromotion && k.Node(m).Connected {
			return m
		}
	}
	return best
}

// recoverGroup recovers a group that has no active instance. It activates a standby, or
// provisions one if the group can start without existing data. Otherwise an operator must
// choose which data to restore.
func recoverGroup(k *situation.Group) situation.Proposal {
	const why = "the group has no active instance"
	rules := k.StandbyRules()
	replaceable := k.In.Status.Routed && k.In.Status.FreshStart && (k.Stateless() || len(rules) > 0)
	switch {
	case len(k.Standbys) > 0 && (!replaceable || slices.ContainsFunc(k.Standbys, func(m *situation.Member) bool { return mayTakeOver(k, m) })):
		return situation.Proposal{Act: true, Kind: forestall.Failover, Destination: guards.BestStandby(k, forestall.Failover, nil), Why: why}
	case !replaceable || len(k.Provisioning) > 0:
		return situation.Proposal{Why: why + " and no standby; check the resources in quarantine, then restore from a backup or create the group again"}
	}
	p := situation.Proposal{Act: true, Kind: forestall.PreProvision, Place: placement.Replacement(k, rules), Why: why + " and no usable standby"}
	useless := slices.Concat(k.Standbys, k.Unready, k.FailedStandbys)
	if k.Stateless() { // a former single writer may have the only copy of its files
		useless = append(useless, k.Quarantined...)
	}
	useless = slices.DeleteFunc(useless, func(m *situation.Member) bool { return unremovable(k, m) })
	if len(useless) > 0 && (p.Place.Node == "" && p.Place.Size == "" || len(useless) > k.Floor()+quarantineLimit(k)) {
		oldest := slices.MinFunc(useless, func(a, b *situation.Member) int { return a.PhaseSince.Compare(b.PhaseSince) })
		return situation.Proposal{Act: true, Kind: forestall.Deprovision, Destination: oldest, Why: fmt.Sprintf("%s, and %s must make room for a replacement", p.Why, oldest.ID)}
	}
	return p
}

func failover(k *situation.Group) situation.Proposal {
	return situation.Proposal{Act: true, Kind: forestall.Failover, Source: k.Source, Destination: guards.BestStandby(k, forestall.Failover, k.Source), Why: k.Failure()}
}

func withoutInstance(k *situation.Group) bool { return k.Source == nil }

// standbysUnusable reports whether no standby can take over, but a newly provisioned instance
// could. A standby on a reporting node first gets facts.EvidenceTTL to pass its checks.
func standbysUnusable(k *situation.Group) bool {
	return k.Rebuildable() && !slices.ContainsFunc(k.Standbys, func(m *situation.Member) bool {
		settling := k.Reporting(m) && k.In.Now.Sub(situation.Later(m.PhaseSince, k.Source.HealthSince)) < facts.EvidenceTTL
		return m.Claim != "" || settling || guards.Usable(k, m) || k.RulesOutReplacement(m)
	})
}

// hasSuccessor reports whether the failed source should be replaced by an existing standby.
func hasSuccessor(k *situation.Group) bool {
	return k.Failed() && len(k.Standbys) > 0 && !standbysUnusable(k)
}

// replace provisions an instance to which the failed source can fail over.
func replace(k *situation.Group) situation.Proposal {
	p := situation.Proposal{Kind: forestall.PreProvision, Source: k.CopySource(), Why: k.Failure() + "; no standby is ready"}
	pending := append(k.Returning(), k.Provisioning...)
	rules := k.StandbyRules()
	superseded := k.Source.Artifact != "" && k.Source.Artifact != k.In.Status.Artifact // a restart would keep its release
	switch {
	case k.Can.FixedMembers:
		return situation.Proposal{Why: p.Why + "; repair it, or list a working standby in the group spec"}
	case k.Can.HoldsData:
		return situation.Proposal{Why: p.Why + databaseRemedy(k)}
	case len(pending) > 0:
		return situation.Proposal{Why: p.Why + " yet: " + facts.Names(situation.IDs(pending))}
	case len(rules) == 0 && !k.Stateless() && p.Source.Health == forestall.HealthFailed:
		return situation.Proposal{Why: p.Why + ", and a new instance would lack its data; add a standby rule, or run forestall group standby add"}
	case len(rules) == 0 && hung(k) && !superseded && k.Source.Restarts < k.Policy.OnFailure.Restarts:
		return situation.Proposal{Why: fmt.Sprintf("%s; it will be restarted if it has not recovered %s after its failure", k.Failure(), restartDelay(k))}
	}
	p.Act, p.Place = true, placement.Replacement(k, rules)
	if p.Source.Health != forestall.HealthFailed && !k.Stateless() {
		p.Why += ", and another instance has the data"
	}
	// Remove unusable replacements, so that they do not use up all slots.
	useless := slices.DeleteFunc(slices.Concat(k.Standbys, k.Unready, k.FailedStandbys), func(m *situation.Member) bool { return unremovable(k, m) })
	if p.Place.Node == "" && k.Stateless() {
		useless = append(useless, slices.DeleteFunc(slices.Clone(k.Quarantined), func(m *situation.Member) bool { return !k.Reporting(m) || m.Node == k.Source.Node })...)
	}
	if full := p.Place.Node == "" && p.Place.Size == ""; k.Rebuildable() && (len(useless) > max(1, k.Floor()) || len(useless) > 0 && full) {
		oldest := slices.MinFunc(useless, func(a, b *situation.Member) int { return a.PhaseSince.Compare(b.PhaseSince) })
		old := k.In.Now.Sub(oldest.PhaseSince) >= situation.OutageDelayMax || oldest.Phase == forestall.Quarantine
		return situation.Proposal{Act: old, Kind: forestall.Deprovision, Destination: oldest, Why: fmt.Sprintf("%s, and %s must make room for a replacement", p.Why, oldest.ID)}
	}
	return p
}

// unremovable reports whether m cannot be removed now, because its agent is not reporting, an
// operation uses it, or it is under a pause, maintenance or kill switch.
func unremovable(k *situation.Group, m *situation.Member) bool {
	return !k.Reporting(m) || m.Claim != "" || k.HoldOn(m) != nil
}

// databaseRemedy explains how to recover a database that has no standby left.
func databaseRemedy(k *situation.Group) string {
	why := ", and a new one cannot be copied from a failed primary; "
	switch erased := k.ErasedByRestart(); {
	case !k.Node(k.Source).Connected:
		why += "bring " + string(k.Source.Node) + " back" + absentSyncStandbys(k)
	case erased != nil:
		why += "a restart would erase the data on " + facts.Names(situation.IDs(erased)) + "; discard that data with forestall group standby remove"
	default:
		why += "check its probes and network, or run forestall group restart " + string(k.In.Spec.ID)
	}
	if len(k.Unready)+len(k.FailedStandbys)+len(k.Quarantined) > 0 {
		why += ", or promote another copy with forestall group failover " + string(k.In.Spec.ID) + " --accept-data-loss"
	}
	if len(k.Unpromotable) > 0 {
		why += "; to use " + facts.Names(situation.IDs(k.Unpromotable)) + ", first remove no_promotion and delay from the standby rule"
	}
	return why
}

// absentSyncStandbys names the disconnected hosts of synchronous standbys as a further way to
// recover without data loss. It returns "" if there are none.
func absentSyncStandbys(k *situation.Group) string {
	var hosts []forestall.NodeID
	for i := range k.In.Members {
		if m := &k.In.Members[i]; slices.Contains(k.In.Status.Held.Members, m.ID) && !k.Node(m).Connected {
			hosts = append(hosts, m.Node)
		}
	}
	if hosts == nil {
		return ""
	}
	return ", or bring back the synchronous standbys on " + facts.Names(hosts) + ", which also loses no data"
}
