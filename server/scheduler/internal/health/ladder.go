package health

import (
	"cmp"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// An instance that loses service is first bypassed, and then switched over or migrated. If that does not end
// the loss in time, for whatever reason, it is marked failed. The rules for failures then restart it, or fence
// and replace it (docs/adr/0329).

const (
	// moveWithin is the deadline for a switchover to begin stopping its source.
	moveWithin = 10 * time.Second
	// worthStopping is the lost share, in percent, that justifies an unclean stop.
	worthStopping = 30
)

// ladder holds what the steps after a switchover could do for a group.
type ladder struct {
	movable     bool // the group has a standby, or is switching over to one
	replaceable bool // a standby runs or can start, and its promotion loses no more than the spec accepts
	lossless    bool // that standby is a database's, and has every acknowledged write
	replicates  bool // a standby still receives the log
	stoppable   bool // replacing the instance needs no power-off while its agent reports
	held        bool // a pause blocks those steps
	migrates    bool // a restart would cost a VM its memory
}

// ladderOf returns the ladder for source, one of the members of g.
func ladderOf(s fsm.State, g *forestall.Group, spec *forestall.GroupSpec, source *assessment, members []assessment) (l ladder) {
	can := spec.Capabilities()
	l.stoppable = can.Fenceable || spec.WriterPolicy == forestall.Multi
	l.replaceable = spec.WriterPolicy == forestall.Multi && fsm.FreshStart(*spec)
	if l.migrates = can.Migration != nil && spec.WriterPolicy != forestall.Multi; l.migrates {
		// No migration begins or ends without the agent.
		cannotTry := source.is().Silent && source.seen.Service.Constant
		failed := facts.FailedMigrations(s, source.Group, source.seen.Service.Since)
		gaveUp := failed >= facts.MigrationAttempts && (source.Claim == "" || source.Health == forestall.HealthFailed)
		l.replaceable = can.SharedStorage && (cannotTry || gaveUp)
		return l
	}
	all := make([]facts.Member, len(members))
	for i := range members {
		all[i] = facts.Member{Resource: &members[i].Resource, Seen: members[i].seen}
	}
	for i := range members {
		m := &members[i]
		l.movable = l.movable || m.Role == forestall.RoleStandby || m.ID != source.ID && m.Claim != "" && m.Claim == source.Claim
		if is := m.is(); facts.Eligibility(&m.Resource, g.Operation).OK && is.Observed && !is.Silent && !is.Failing() && !m.seen.Service.Down {
			loss := facts.LossOf(facts.PromotionOf(spec, facts.RecordOf(s, *g), all, all[i], m.now)).Kind
			l.replaceable, l.lossless = l.replaceable || loss <= facts.AcceptedLoss(&spec.Policy), l.lossless || can.HoldsData && loss == facts.LossNone
			l.replicates = l.replicates || is.Replication == facts.Streaming || is.Replication == facts.Flushing
		}
	}
	return l
}

func (p *assessment) automatic(kind forestall.OperationKind) bool {
	return cmp.Or(p.policy.AutonomyFor[kind], p.policy.Autonomy) == forestall.Auto
}

// escalation returns why an instance that still shows some life counts as failed, or "". It does so only if the next
// step can follow, because a failed instance cannot be switched over.
func (p *assessment) escalation() string {
	is := p.is()
	if !p.IsActive() || !is.Observed || p.Phase == forestall.Fencing || p.held || is.Reach > facts.Overloaded {
		return ""
	}
	loss, failsOver := p.seen.Service, p.replaceable && p.stoppable && p.automatic(forestall.Failover)
	deadline := moveWithin
	switch {
	case !is.Losing, loss.Lost < worthStopping && !loss.Compared:
		return ""
	case p.migrates:
		if !p.replaceable || !p.automatic(forestall.Failover) || loss.Cause != facts.ByLink {
			return ""
		}
	case loss.Compared, is.Silent && p.replaceable, failsOver && p.lossless && (is.Failing() && p.seen.Failure == forestall.ProbeNoSession || p.seen.DiskCrawls):
		deadline = 0 // a clean stop is pointless or would not finish
	case failsOver && p.lossless && loss.Cause == facts.ByLink && (!loss.Constant || p.seen.Failure == forestall.ProbeNoConnection):
		deadline = 0 // a switchover would need the link that loses packets
	case failsOver && loss.Cause == facts.ByLink && p.seen.Unreachable && p.holdsData && !p.replicates:
		deadline = 0 // no standby can catch up for a switchover, and each soon lacks too much for a failover
	case !failsOver && (!is.Hangs() || !p.automatic(forestall.Restart)):
		return ""
	case loss.Errors:
		deadline = situation.DependencyWait
	case !p.movable:
		deadline = 0
	}
	if p.now.Sub(loss.DueSince) < deadline {
		return ""
	}
	return "it " + loss.Describe()
}

// escalate returns the transition for a non-empty escalation. The leader's comparison is one observer.
func (p *assessment) escalate(why string) fsm.Transition {
	t := p.to(fsm.TriggerFail, forestall.HealthFailed, "%s", why)
	t.Observers = slices.Concat(p.seen.FailingFrom, []forestall.NodeID{"clients", "the leader"})
	if len(t.Observers) < p.policy.OnFailure.Observers {
		return fsm.Transition{}
	}
	return t
}
