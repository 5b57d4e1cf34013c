package scheduler

import (
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

// These guards apply the facts about fencing and data loss (safety rules 1 and 3). They add only who
// may consent to what.

const (
	guardWriterPolicy = "writer-policy"
	guardWrites       = "acknowledged-writes"
)

// writerPolicy checks that the former writer can be fenced. An operator who requests a failover may
// rely on any method; everything else needs an automatic one.
func writerPolicy(k *situation, p proposal) forestall.Guard {
	const limit = "a primary that can be fenced"
	if why, remedy := k.invalidPowerOff(); why != "" {
		return guard(guardWriterPolicy, false, why, limit, remedy)
	}
	m := k.source
	unfenced := slices.IndexFunc(k.in.Members, func(m Member) bool { return facts.Unfenced(&m.Resource) })
	switch {
	case p.relocates():
		m = p.source
	case k.multiWriter():
		return guard(guardWriterPolicy, true, "writer_policy is multi", limit, "")
	case m != nil:
	case !k.manual(p) && (k.can.HoldsData || unfenced >= 0):
		return guard(guardWriterPolicy, false, "the group has no primary, and an operator must choose the next one", limit, "run forestall group failover "+string(k.in.Spec.ID))
	case unfenced >= 0:
		m = &k.in.Members[unfenced]
	}
	if m == nil {
		return guard(guardWriterPolicy, true, "no resource can write", limit, "")
	}
	f := k.fencing(m, nil)
	return guard(guardWriterPolicy, k.mayRelyOn(f, p), f.Why, limit, f.Remedy+"; if it is lost, "+k.powerOffAdvice(m))
}

func (k *situation) mayRelyOn(f facts.Fencing, p proposal) bool {
	return f.Automatic() || k.manual(p) && f.Method != facts.NotFenceable
}

// invalidPowerOff explains why an operator's confirmation of a power-off cannot be true, or returns "".
func (k *situation) invalidPowerOff() (why, remedy string) {
	if k.in.Asked == nil || k.in.Asked.PoweredOff == "" {
		return "", ""
	}
	off := k.in.Asked.PoweredOff
	switch i := slices.IndexFunc(k.in.Members, func(m Member) bool { return m.Node == off }); {
	case strings.HasPrefix(string(off), fsm.PoweredOffDatacenter):
		return fmt.Sprintf("%s has a node that is reporting, or this group is not active there", off), "omit --powered-off, or name the primary's datacenter after it is powered off"
	case i < 0:
		return fmt.Sprintf("node %s hosts no resource of this group", off), "pass the primary's node to --powered-off"
	case k.node(&k.in.Members[i]).Connected:
		return fmt.Sprintf("node %s is not powered off: its agent is reporting", off), "omit --powered-off"
	}
	return "", ""
}

const guardLeaseProof = "lease-proof"

// leaseProof blocks the failover of a cross-site writer that would continue on peer lease grants. Such
// a failover would wait until the WAN recovers, and then stop a writer that has been serving all
// along. A recommendation starts nothing; the manual failover that follows it is checked instead.
func leaseProof(k *situation, p proposal) forestall.Guard {
	const limit = "a primary that can be stopped"
	f, m := k.in.Federation, p.source
	if f == nil || f.Grants == nil || m == nil || m.ID != f.Grants.Writer || rank(k.autonomy(p)) < rank(forestall.Approve) {
		return forestall.Guard{}
	}
	reachable := slices.ContainsFunc(k.in.Members, func(other Member) bool { return k.datacenter(&other) == f.Delegate && k.node(&other).Connected })
	if f.Delegate != "" && !reachable && !f.DelegateOff {
		return guard(guardLeaseProof, false, fmt.Sprintf("%s may keep writing, or %s may have promoted another standby", m.ID, f.Delegate), limit, k.powerOffAdvice(m))
	}
	fence := k.fencing(m, f.Grants)
	return guard(guardLeaseProof, k.mayRelyOn(fence, p), fence.Why, limit, k.powerOffAdvice(m))
}

// powerOffAdvice names what an operator must power off to replace the unreachable writer m.
func (k *situation) powerOffAdvice(m *Member) string {
	if f := k.in.Federation; f != nil && f.Delegate != "" {
		return fmt.Sprintf("power off all servers and nodes of %[1]s, then run forestall group failover %[2]s --powered-off %[3]s%[1]s", f.Delegate, k.in.Spec.ID, fsm.PoweredOffDatacenter)
	}
	return fmt.Sprintf("power off %[1]s, then run forestall group failover %[2]s --powered-off %[1]s", m.Node, k.in.Spec.ID)
}

// acceptedLoss returns the worst loss that a failover may risk without --accept-data-loss.
func (k *situation) acceptedLoss() facts.LossKind {
	switch {
	case k.in.Asked != nil:
		return facts.LossNone
	case k.autonomy(proposal{kind: forestall.Failover}) != forestall.Auto: // an operator reviews it
		return facts.LossRecent
	}
	return facts.AcceptedLoss(&k.pol)
}

// keepsAcknowledgedWrites checks that a failover loses no write that nobody has agreed to lose.
func keepsAcknowledgedWrites(k *situation, p proposal) forestall.Guard {
	const limit = "no data loss"
	if p.dest == nil {
		return guard(guardWrites, true, "not applicable", limit, "")
	}
	loss, a := k.lossIfPromoted(p.dest), k.in.Asked
	remedy := "run forestall group failover " + string(k.in.Spec.ID) + " --accept-data-loss"
	switch {
	case loss.Kind <= k.acceptedLoss():
		return guard(guardWrites, true, loss.Why, limit, "")
	case a != nil && a.AcceptDataLoss:
		return guard(guardWrites, true, loss.Why+"; "+a.By+" accepted data loss", limit, "")
	case a != nil:
		remedy = "repeat the command with --accept-data-loss (API: accept_data_loss)"
	case loss.Remedy != "":
		remedy += "; for an automatic failover, " + loss.Remedy
	}
	switch {
	case loss.Cause == facts.OwnWrites:
		remedy = loss.Remedy + ", or " + remedy
	case p.source != nil && p.source.Health != forestall.HealthFailed:
		remedy = "use forestall group switchover " + string(k.in.Spec.ID) + ", which loses nothing, or " + remedy
	}
	return guard(guardWrites, false, loss.Why, limit, remedy)
}

// keepsStandbyData checks that a restart does not erase the only copy of the data.
func keepsStandbyData(k *situation, _ proposal) forestall.Guard {
	const name, limit = guardWrites, "no data loss"
	erased := k.erasedByRestart()
	if len(erased) == 0 {
		return guard(name, true, "no standby would be erased", limit, "")
	}
	return guard(name, false, "the primary would restart empty or from an older snapshot, and erase the data on "+facts.Names(ids(erased)), limit,
		fmt.Sprintf("run forestall group failover %s --accept-data-loss to keep that data, or discard it with forestall group standby remove %[1]s %s", k.in.Spec.ID, erased[0].ID))
}

// syncStandbysRemain checks that the new primary of a strictly synchronous group will have
// enough standbys to commit. The former primary counts, because it rejoins automatically
// unless a pause, maintenance or kill switch prevents that.
func syncStandbysRemain(k *situation, p proposal) forestall.Guard {
	const name = "synchrony"
	sync := k.can.Sync
	if sync.Standbys == 0 {
		return guard(name, true, "not required", "", "")
	}
	if sync.Degrades {
		return guard(name, true, "the primary stops waiting for missing standbys after "+sync.DegradeAfter.String(), "", "")
	}
	n := 0
	for _, m := range append(slices.Clone(k.standby), p.source) {
		if m != nil && m != p.dest && !m.Standby.NoSync && k.holdOn(m) == nil {
			n++
		}
	}
	return guard(name, n >= sync.Standbys, fmt.Sprintf("standbys left for the new primary: %d", n), fmt.Sprint(sync.Standbys),
		"add a standby or set sync_policy: degrade_after; otherwise commits on the new primary would block")
}
