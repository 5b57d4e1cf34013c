package situation

import (
	"cmp"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
)

// StoppedStandby reports whether r is a standby that does not run, and so may have no score.
func StoppedStandby(r *forestall.Resource) bool {
	return r.Role == forestall.RoleStandby && (r.Tier == forestall.Warm || r.Tier == forestall.Cold)
}

// copyOf returns m with its condition. m may be nil.
func (k *Group) copyOf(m *Member) facts.Copy {
	if m == nil {
		return facts.Copy{}
	}
	return facts.CopyOf(&m.Resource, k.Can.HoldsData, m.Seen, k.In.Now)
}

// Condition returns the condition of m, which may be nil.
func (k *Group) Condition(m *Member) facts.Condition { return k.copyOf(m).Condition }

// Observed reports whether m has a fresh report from its agent or from a probe.
func (k *Group) Observed(m *Member) bool { return k.Condition(m).Observed }

// Running reports whether the agent of m has just reported that its processes run.
func (k *Group) Running(m *Member) bool { return k.Condition(m).Runs() }

// Exited reports whether the agent of m has just reported that all its processes have exited.
func (k *Group) Exited(m *Member) bool { return k.Condition(m).Process == facts.Exited }

// LosesOnLink reports whether m loses requests because of its host's link.
func (k *Group) LosesOnLink(m *Member) bool {
	return k.Condition(m).Losing && m.Seen.Service.Cause == facts.ByLink
}

// LossIfPromoted returns which acknowledged writes a promotion of m would lose.
func (k *Group) LossIfPromoted(m *Member) facts.Loss {
	rec := facts.Record{External: k.In.ExternalPrimary() != "", PrimaryOutdated: k.In.Status.PrimaryOutdated, Held: k.In.Status.Held}
	if op := k.Interrupted(); op != nil {
		rec.Move = &facts.Move{Source: op.Source, Destination: op.Destination, CleanStop: op.CleanStop}
	}
	members := make([]facts.Member, len(k.In.Members))
	for i := range members {
		members[i] = facts.Member{Resource: &k.In.Members[i].Resource, Seen: k.In.Members[i].Seen}
	}
	return facts.LossOf(facts.PromotionOf(&k.In.Spec, rec, members, facts.Member{Resource: &m.Resource, Seen: m.Seen}, k.In.Now))
}

// Fencing returns how the writer m can be fenced. If grants is nil, its peer lease grants are assumed
// to end with its lease.
func (k *Group) Fencing(m *Member, grants *Grants) facts.Fencing {
	node := k.Node(m)
	w := facts.Writer{Copy: k.copyOf(m), Spec: &k.In.Spec, Can: &k.Can, Connected: node.Connected, Device: node.Fence}
	if m.Seen != nil {
		w.Unfenceable = m.Seen.Unfenceable
	}
	if a := k.In.Asked; a != nil && a.PoweredOff == m.Node {
		w.ConfirmedOff = cmp.Or(a.By, "an operator")
	}
	w.OnGrants = grants != nil && !slices.ContainsFunc(k.In.Members, func(other Member) bool {
		return slices.Contains(grants.From, other.ID) && k.Node(&other).Connected
	})
	return facts.FencingOf(w)
}

// Takeover returns whether the destination of p can take over.
func (k *Group) Takeover(p Proposal) facts.Takeover {
	if p.Destination == nil {
		none := facts.Finding{Why: "there is no standby"}
		return facts.Takeover{Eligible: none, Ready: none, Host: none}
	}
	n := k.Node(p.Destination)
	d := facts.Destination{
		Copy: k.copyOf(p.Destination), Seen: p.Destination.Seen, Spec: &k.In.Spec, Can: &k.Can, Kind: p.Kind, Source: k.copyOf(p.Source), Now: k.In.Now,
		Host: facts.Host{Alive: n.Alive, Connected: n.Connected, ShuttingDown: n.ShuttingDown(), Used: n.Used, Slots: n.Slots},
	}
	if op := k.In.Status.Operation; op != nil && k.YieldsTo(op, p) {
		d.Operation = op.ID
	}
	return facts.TakeoverBy(d)
}

func (k *Group) MultiWriter() bool { return k.In.Spec.WriterPolicy == forestall.Multi }

// Returning returns the unready and failed standbys that are expected to recover.
func (k *Group) Returning() []*Member {
	return slices.DeleteFunc(slices.Concat(k.Unready, k.FailedStandbys), func(m *Member) bool { return !k.recovering(m) })
}

// UnchangedFor returns how long m has had its health and phase.
func (k *Group) UnchangedFor(m *Member) time.Duration {
	return k.In.Now.Sub(Later(m.HealthSince, m.PhaseSince))
}

// Member returns the group's resource with the given ID, or nil.
func (k *Group) Member(id forestall.ResourceID) *Member {
	if i := slices.IndexFunc(k.In.Members, func(m Member) bool { return m.ID == id }); i >= 0 {
		return &k.In.Members[i]
	}
	return nil
}

func (k *Group) FollowsExternal() bool {
	return k.In.ExternalPrimary() != "" && k.Source == nil
}

// AtHome reports whether m is where the group normally runs.
func (k *Group) AtHome(m *Member) bool {
	if listed, ok := k.In.Spec.Member(m.Resource); ok {
		return !listed.Standby
	}
	return m.Environment == k.In.Spec.Home
}

// Suspended reports whether m is an active VM that an operator has paused. It counts as failed,
// but it can be migrated.
func (k *Group) Suspended(m *Member) bool {
	return k.Condition(m).Paused == forestall.PausedOnRequest && m.IsActive()
}

// CopySource returns the active instance from which a new standby copies its data. It selects
// the healthiest one, so that the copy's load does not hasten a failure.
func (k *Group) CopySource() *Member {
	best := k.Source
	for _, m := range k.Active {
		if k.Severity(m) < k.Severity(best) {
			best = m
		}
	}
	return best
}

// RunsOldRelease reports whether m runs another version than all active instances, so that a
// move to it would bring that release back. It is false during a rollout, while the active
// instances differ.
func (k *Group) RunsOldRelease(m *Member) bool {
	other := func(m *Member) bool {
		return k.In.Status.Artifact != "" && m.Artifact != k.In.Status.Artifact || m.Revision != k.In.Status.Revision
	}
	return k.MultiWriter() && other(m) && !slices.ContainsFunc(k.Active, other)
}

// Stateless reports whether a new instance may replace an active one without a standby rule.
func (k *Group) Stateless() bool {
	return k.In.Status.FreshStart && k.MultiWriter()
}

// Rebuildable reports whether a newly provisioned instance could replace a standby without
// losing data.
func (k *Group) Rebuildable() bool {
	return k.In.Status.FreshStart || k.MultiWriter() && !k.Can.FixedMembers && k.CopySource().Health != forestall.HealthFailed
}

// FailsAlike reports whether both m and the source run but fail their probes, or m did until a moment
// ago. They probably share the cause, and so would a replacement.
func (k *Group) FailsAlike(m *Member) bool {
	fails := func(is facts.Condition) bool { return is.Runs() && !is.Silent && is.Failing() }
	if !fails(k.Condition(k.Source)) || !k.Running(m) {
		return false
	}
	return m.Seen.JustRecovered || fails(k.Condition(m)) && k.Source.Seen.FailingSince.Sub(m.Seen.FailingSince) < 2*facts.EvidenceTTL
}

// RulesOutReplacement is like FailsAlike, but errors of a stateless service count only for a while. They may be left
// from a dependency's outage that is over, and a new instance finds that out without stopping any.
func (k *Group) RulesOutReplacement(m *Member) bool {
	return k.FailsAlike(m) && (!k.Stateless() || k.Source.Seen.ErrorsSince.IsZero() || k.In.Now.Sub(k.Source.Seen.ErrorsSince) < HangDelayFirst)
}

// SharesHang reports whether m runs without responding, as another member does or did just before. A process counts only
// if it has hung from its start, because a frozen standby may have hung independently.
func (k *Group) SharesHang(m *Member) bool {
	frozen := slices.ContainsFunc(k.In.Spec.Standbys, func(r forestall.StandbyRule) bool { return r.Tier == forestall.Warm })
	return k.Running(m) && m.Seen.Service.Cause == facts.ByShared && (m.Seen.Failure.TimedOut() || m.Seen.Failure == forestall.ProbeBusy) &&
		(k.Can.FixedMembers || m.Relapses.Moves > 0 && m.Seen.Passed == 0 && !frozen)
}

// DependencyWait returns how long an instance whose fault may be a dependency's is left running after so many repairs.
func (k *Group) DependencyWait(repairs int) time.Duration {
	const tolerances = 12
	return min(max(DependencyWait, tolerances*k.Policy.OnFailure.Grace.D())<<min(repairs, 10), HangDelayMax)
}

// Finishing reports whether the failed instance m may still complete a long request, which has
// policy.drain_timeout from the start of the stall.
func (k *Group) Finishing(m *Member) bool {
	return k.MultiWriter() && k.Running(m) && m.Seen.Busy && k.In.Now.Sub(m.HealthSince) < (k.Policy.DrainTimeout-m.Seen.BusyFor).D()
}

// JustProvisioned reports whether m became a standby too recently to have passed its checks.
func (k *Group) JustProvisioned(m *Member) bool {
	return k.In.Now.Sub(m.PhaseSince) < facts.EvidenceTTL
}

// ErasedByRestart returns the standbys whose data a restart of the failed primary would
// erase. A standby that is not reporting counts, because it may still be running. One that responds but
// cannot take over does not: the restart is compared with it, and gives way if it has more data.
func (k *Group) ErasedByRestart() []*Member {
	if !k.Can.Volatile {
		return nil
	}
	var erased []*Member
	for i := range k.In.Members {
		m := &k.In.Members[i]
		compared := k.Running(m) && m.Seen.ReadOnly && !k.Condition(m).Silent && !slices.Contains(k.Standbys, m)
		if m.Role == forestall.RoleStandby && !k.Exited(m) && !compared {
			erased = append(erased, m)
		}
	}
	return erased
}

// MayDiscardData reports whether the planner may remove or overwrite a copy of the group's
// data. That requires a primary that serves; while it loads its data, a standby may hold the only
// usable copy. Its agent's test commit counts as a passing
// probe, because other commits may be waiting for the standby that needs the repair.
func (k *Group) MayDiscardData() bool {
	is := k.Condition(k.Source)
	return !k.Can.HoldsData || is.Process == facts.Running && is.Reach != facts.Unresponsive && !k.Failed() && k.Source.Phase == forestall.Steady
}

// StuckStarting reports whether the failed primary m is running but still accepts no writes
// after a failed restart.
func (k *Group) StuckStarting(m *Member) bool {
	a := k.Attempt(forestall.Restart)
	return k.Can.HoldsData && k.Running(m) && k.Condition(m).Process != facts.Running && a.Failures > 0 && !a.EndedAt.Before(m.HealthSince)
}

// StoppedByShutdown reports whether a shutdown of its host has stopped m.
func (m *Member) StoppedByShutdown() bool {
	return m.Seen != nil && m.Seen.StoppedByShutdown
}

func (k *Group) IsVM() bool { return k.Can.Migration != nil }

// SingleVM reports whether the group has one VM, which no other can replace.
func (k *Group) SingleVM() bool { return k.IsVM() && !k.MultiWriter() }

// AllowedTier returns tier, or Cold for a single-writer program that would be a second writer as soon as it ran.
func (k *Group) AllowedTier(tier forestall.Tier) forestall.Tier {
	if k.In.Status.Worker && !k.Can.FixedMembers && !k.MultiWriter() || k.In.Status.RunsAlone || k.In.Status.ColdStandbys && len(k.In.Members) > 0 {
		return forestall.Cold
	}
	return tier
}

// DefaultTier is forestall.GroupSpec.DefaultTier, which needs sections that the snapshot omits.
func (k *Group) DefaultTier() forestall.Tier {
	if k.In.Status.Worker && !k.Can.FixedMembers || k.In.Status.RunsAlone || k.In.Status.ColdStandbys {
		return forestall.Cold
	}
	return forestall.Hot
}
