package facts

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// LossKind is how many acknowledged writes a promotion may lose (safety rule 3). Higher is worse.
type LossKind int

// Values of LossKind.
const (
	// LossNone means that no acknowledged write is lost. It needs no approval.
	LossNone LossKind = iota
	// LossRecent is the writes that an asynchronous standby had not received. The spec can accept it.
	LossRecent
	// LossUnproven is probably none, but too few synchronous standbys run to prove it. Only an
	// operator can accept it.
	LossUnproven
	// LossUnbounded is any number of writes. Only an operator can accept it.
	LossUnbounded
)

// LossCause identifies the causes of a loss that callers treat specially.
type LossCause int

// Values of LossCause.
const (
	OtherCause LossCause = iota
	OwnWrites            // an interrupted promotion may have acknowledged writes
	Stale                // the candidate has not replicated from the last primary
	Lagging              // it has stopped replicating, or its lag is unknown or exceeds policy.on_failure.max_lag
	RolledBack           // it has less data than it had before
)

// Loss is what a promotion would lose.
type Loss struct {
	Kind  LossKind
	Cause LossCause
	// MayBeBehind is true for an asynchronous candidate that was not seen replicating until the
	// primary failed. A restart of that primary is then the better choice.
	MayBeBehind bool
	Why         string
	// Remedy is how to avoid the loss, or empty.
	Remedy string
}

// Promotion describes making Candidate the writer of a group in place of Primary. See PromotionOf.
type Promotion struct {
	Can         *forestall.Capabilities
	MultiWriter bool
	// External is true while the group replicates from a primary outside Forestall.
	External  bool
	Candidate Copy
	Primary   Copy
	// PrimaryOutdated is true if a restart of the failed primary has found older data than a standby has.
	PrimaryOutdated bool
	// Members lists all resources of the group.
	Members []Copy
	// Held is the set of standbys on which every acknowledged write is stored.
	Held forestall.SyncSet
	// Move is the running move, if it has fenced the primary and not yet promoted another one.
	Move *Move
}

// Move is a move that has passed the point of no return.
type Move struct {
	Source, Destination forestall.ResourceID
	// CleanStop is true if Source stopped at a known final position.
	CleanStop bool
}

// LossOf returns which acknowledged writes p would lose. The operation that carries out a promotion
// also compares the replication positions, which are final only once the primary has stopped.
func LossOf(p Promotion) Loss {
	m := p.Candidate
	if l, decided := lossAfterMove(p); decided {
		return l
	}
	switch {
	case p.MultiWriter:
		return Loss{Why: "the group has no single writer"}
	case p.External && p.Move == nil:
		return Loss{Why: "its agent first checks that it has all writes of the external primary"}
	case m.Role != forestall.RoleStandby, m.Health == forestall.HealthFailed, !p.Can.HoldsData && m.Phase != forestall.Steady:
		return Loss{Kind: LossUnbounded, Why: fmt.Sprintf("%s is %s, so its data cannot be verified", m.ID, m.State())}
	case p.Move != nil && p.Move.CleanStop:
		return Loss{Why: "the primary stopped cleanly, and only a resource with all of its writes is promoted"}
	case p.rolledBack(m):
		return Loss{
			Kind: LossUnbounded, Cause: RolledBack, Why: string(m.ID) + " has less data than it had before, as after a rollback of its disk",
			Remedy: "wait for its crash recovery, or bring the primary back",
		}
	case p.Can.Sync.Standbys > 0:
		return synchronousLoss(p)
	}
	l := asynchronousLoss(p)
	l.MayBeBehind = !m.StaleSince.IsZero() || p.Primary.Resource != nil && !p.PrimaryOutdated && p.Primary.HealthSince.Sub(m.LastReady) > EvidenceTTL
	return l
}

// rolledBack reports whether the standby m has lost data. A standby that resynchronizes after a restart
// does not keep its position, so that proves nothing.
func (p Promotion) rolledBack(m Copy) bool {
	return m.RolledBack && p.Can.HoldsData && !p.Can.StandbysResync
}

// lossAfterMove decides the cases in which an interrupted move has determined who has the writes.
func lossAfterMove(p Promotion) (l Loss, decided bool) {
	switch m, move := p.Candidate, p.Move; {
	case move == nil:
	case m.ID != move.Destination && promoting(p.Members, move.Destination) && MayCommitAlone(p.Can, *move, p.Members):
		return Loss{
			Kind: LossUnbounded, Cause: OwnWrites, Remedy: "wait until its agent completes the promotion",
			Why: string(move.Destination) + " may have acknowledged writes during its promotion",
		}, true
	case m.ID == move.Source:
		return Loss{Why: string(m.ID) + " is the former primary and has all acknowledged writes"}, true
	case m.ID == move.Destination && m.Phase != forestall.Steady && m.Phase != forestall.Provisioning:
		return Loss{Why: string(m.ID) + " passed the data checks when its promotion began"}, true
	}
	return Loss{}, false
}

func promoting(members []Copy, id forestall.ResourceID) bool {
	return slices.ContainsFunc(members, func(m Copy) bool { return m.ID == id && Unfenced(m.Resource) })
}

// MayCommitAlone reports whether the destination of move can acknowledge writes before its promotion
// is reported. A synchronous standby cannot, unless another member may replicate from it and confirm
// its commits. The former primary can, because it has kept its standbys.
func MayCommitAlone(can *forestall.Capabilities, move Move, members []Copy) bool {
	confirms := func(m Copy) bool { return fsm.MayConfirmFor(*m.Resource, move.Destination) }
	return can.HoldsData && (can.Sync.Standbys == 0 || move.Destination == move.Source) || can.Synchronous && slices.ContainsFunc(members, confirms)
}

func synchronousLoss(p Promotion) Loss {
	if !slices.Contains(p.Held.Members, p.Candidate.ID) {
		return Loss{Kind: LossUnbounded, Why: string(p.Candidate.ID) + " is not confirmed to have all acknowledged writes", Remedy: "wait for a synchronous standby to catch up, or repair it"}
	}
	running, crashed := 0, []forestall.ResourceID(nil)
	for _, m := range p.Members {
		switch {
		case !slices.Contains(p.Held.Members, m.ID):
		case m.PositionLost:
			crashed = append(crashed, m.ID)
		case m.ID == p.Candidate.ID, m.Runs() && !p.rolledBack(m) && m.Phase != forestall.Retiring:
			running++
		}
	}
	why := fmt.Sprintf("every acknowledged write is on %s; %d available, %d needed", p.Held, running, p.Held.Quorum())
	switch {
	case running >= p.Held.Quorum():
		return Loss{Why: why}
	case crashed != nil:
		return Loss{Kind: LossUnproven, Why: Names(crashed) + " may have lost writes in a crash", Remedy: "bring the primary back"}
	}
	return Loss{Kind: LossUnproven, Why: why, Remedy: "bring another synchronous standby back"}
}

func asynchronousLoss(p Promotion) Loss {
	switch m := p.Candidate; {
	case !m.StaleSince.IsZero() && m.Tier != forestall.Cold:
		return Loss{Kind: LossUnbounded, Cause: Stale, Why: string(m.ID) + " has not replicated from the last primary", Remedy: "let it rejoin as a standby of that primary"}
	case !p.Can.HoldsData:
		return Loss{Why: "the driver does not manage replicated data"}
	case p.Can.Volatile && p.Primary.Down() && !m.Lagging && !m.Behind: // otherwise the primary's last snapshot may be newer
		return Loss{Why: "the primary held its data only in memory, so the standbys have all that is left"}
	case p.PrimaryOutdated && !slices.ContainsFunc(p.Members, p.unavailableStandby): // the failover promotes the standby with the most data
		return Loss{Why: "the data of the primary is older than that of its standbys, so they have all that is left"}
	case m.Lagging:
		return Loss{Kind: LossUnbounded, Cause: Lagging, Why: "the lag of " + string(m.ID) + " exceeds policy.on_failure.max_lag", Remedy: "wait for a standby to catch up, or raise policy.on_failure.max_lag"}
	case m.Behind && m.Positions.Required == forestall.UnreportedPosition:
		return Loss{
			Kind: LossUnbounded, Cause: Lagging, Why: "the lag of " + string(m.ID) + " is unknown, because the primary may have accepted writes since its last report",
			Remedy: "check that the agent on the primary's host runs, and reaches the servers",
		}
	case m.Behind:
		return Loss{
			Kind: LossUnbounded, Cause: Lagging, Why: string(m.ID) + " has stopped replicating, and may lack more than the primary's recent writes",
			Remedy: "let it catch up with the primary; check both hosts and the network between them",
		}
	}
	l := Loss{
		Kind: LossRecent, Why: "replication is asynchronous, so writes that " + string(p.Candidate.ID) + " has not received would be lost",
		Remedy: "accept the loss of recent writes with policy.autonomy_for.failover: auto",
	}
	if key := p.Can.Keys.Sync; key != "" {
		l.Remedy = "set " + key + ": 1, or " + l.Remedy
	}
	return l
}

// unavailableStandby reports whether m may have the newest data, but could not be promoted.
func (p Promotion) unavailableStandby(m Copy) bool {
	return m.Role == forestall.RoleStandby && m.Standby.Delay == 0 && (!m.Runs() || !Eligibility(m.Resource, m.Claim).OK) && !p.overtook(m)
}

// overtook reports whether m failed or became unready before the primary failed, at a position that the candidate has passed.
func (p Promotion) overtook(m Copy) bool {
	if p.Primary.Resource == nil {
		return false
	}
	earlier := p.Primary.HealthSince.After
	stopped := m.Health == forestall.HealthFailed && earlier(m.HealthSince) || m.Phase == forestall.Provisioning && earlier(m.PhaseSince)
	return stopped && m.Behind && !p.Candidate.Behind && p.Candidate.Positions.Replayed.Contains(m.Positions.Replayed)
}

// CollationRemedy is the way forward for a standby with Observation.OtherCollation.
func CollationRemedy(group forestall.GroupID, standby forestall.ResourceID) string {
	return fmt.Sprintf("give both hosts the same locales and collation libraries; or run forestall group failover %s --to %s, and then REINDEX each database",
		group, standby)
}

// LeastLoss returns the loss that a failover risks even with the best possible candidate.
func LeastLoss(can *forestall.Capabilities) LossKind {
	if can.HoldsData && can.Sync.Standbys == 0 {
		return LossRecent
	}
	return LossNone
}

// AcceptedLoss returns the worst loss that a spec accepts without an operator. policy.autonomy alone
// accepts none, because the last observed lag does not bound the writes that a standby lacks.
func AcceptedLoss(policy *forestall.Policy) LossKind {
	if policy.AutonomyFor[forestall.Failover] == forestall.Auto {
		return LossRecent
	}
	return LossNone
}
