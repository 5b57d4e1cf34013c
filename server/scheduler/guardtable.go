package scheduler

import (
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// purpose distinguishes the proposals of one kind that need different guards.
type purpose int

const (
	routine     purpose = iota // repair and upkeep
	predicted                  // because of the group's own score, or a failback
	following                  // on behalf of a dependent group
	handingOver                // off a host that is shutting down, so staying is no alternative
	relocating                 // the VM itself goes to another node
	elective                   // the same, off a healthy host
)

type operationType struct {
	kind    forestall.OperationKind
	purpose purpose
}

func (p proposal) operationType() operationType {
	switch {
	case p.handOver:
		return operationType{p.kind, handingOver}
	case p.elective:
		return operationType{p.kind, elective}
	case p.relocates():
		return operationType{p.kind, relocating}
	case p.forGroup != "" && p.kind == forestall.Switchover:
		return operationType{p.kind, following}
	case p.predictive:
		return operationType{p.kind, predicted}
	}
	return operationType{p.kind, routine}
}

// placed stands in a list for the guards of the proposal's placements.
var placed check

// firstGuards precede those of every operation.
var firstGuards = []check{recoveryAccepted, breakGlassResolved, supported, crossSite, staysUp, environmentApproved, inService}

// automaticGuards lists the guards of the planner's own operations, in display order. The autonomy guard
// follows them, so that it is reported as the blocker only if they all pass.
var automaticGuards = map[operationType][]check{
	{forestall.Restart, routine}:     {operation, stillFailing, retry, hold, only(resets, storm)}, // many guests hang together when their storage does
	{forestall.Failover, routine}:    {operation, stillFailing, retry, backOff, hold, afterDependencies, writerPolicy, keepsAcknowledgedWrites, destinationReady, destinationCapacity},
	{forestall.Failover, relocating}: {operation, movable, placed, writerPolicy, stillFailing, retry, hold, afterDependencies},

	{forestall.Remedy, routine}:         {prediction, operation, commandMayHelp, retry, hold},
	{forestall.PreProvision, predicted}: {prediction, suspicion, freshness, cause, operation, retry, hold, budgetDomain, budgetFleet, benefit, placed},
	{forestall.Switchover, predicted}: {
		prediction, suspicion, freshness, cause, moveRemovesRisk, operation, unitOrder, coolDown, retry, hold, window, storm, budgetDomain, budgetFleet, writerPolicy,
		destinationReady, destinationCapacity, destinationHealthier, destinationHoldDown, destinationMinimum, syncStandbysRemain, recentlyDrilled, benefit,
	},
	{forestall.Migrate, relocating}: {
		prediction, evacuationSuspicion, freshness, cause, moveRemovesRisk, benefit, operation, movable, placed, saferNode, coolDown, retry, hold, window, storm,
		only(startsEvacuation, budgetDomain), only(startsEvacuation, budgetFleet),
	},
	{forestall.Switchover, following}: slices.Concat([]check{operation, unitOrder}, followerGuards, []check{
		only(startsUnitMove, prediction), only(awaitsCoolDown, coolDown), only(startsUnitMove, window), only(startsUnitMove, recentlyDrilled),
	}),

	{forestall.Failback, predicted}: {
		operation, unitOrder, coolDown, retry, hold, window, storm, budgetDomain, budgetFleet, writerPolicy,
		destinationReady, destinationCapacity, destinationHoldDown, destinationQuiet, destinationMinimum, syncStandbysRemain, recentlyDrilled,
	},
	{forestall.Migrate, elective}: {operation, movable, placed, keepsApart, saferNode, coolDown, retry, hold, window, storm, budgetDomain, budgetFleet},

	{forestall.Switchover, handingOver}:   {operation, retryHandOver, hold, writerPolicy, destinationReady, destinationCapacity},
	{forestall.Migrate, handingOver}:      {operation, retryHandOver, hold, movable, placed},
	{forestall.PreProvision, handingOver}: {operation, retryHandOver, hold, placed},

	{forestall.PreProvision, routine}:   {operation, retry, hold, stillNeeded, placed},
	{forestall.Deprovision, routine}:    {operation, only(hasSource, freshness), retry, hold, destinationHoldDown, only(removesStandby, storm)},
	{forestall.Rollout, routine}:        {operation, freshness, keepsLocalData, retry, hold, storm, placed},
	{forestall.RollingRestart, routine}: {operation, freshness, retry, hold, storm},
	{forestall.Drill, routine}:          {operation, retry, hold, budgetDrill, allHealthy, destinationReady, destinationCapacity, destinationHoldDown},
	{forestall.StopVM, routine}:         {operation, retry, hold},
	{forestall.StartVM, routine}:        {operation, retry, hold},
}

// requestGuards lists the guards of manual operations. They omit those that only decide whether to act
// automatically; see also overridable.
var requestGuards = map[operationType][]check{
	{forestall.Switchover, routine}:     plannedMoveGuards,
	{forestall.Failback, routine}:       plannedMoveGuards,
	{forestall.Migrate, relocating}:     {sourceValid, operation, movable, placed, coolDown, hold, storm},
	{forestall.Failover, routine}:       {operation, sourceValid, promotable, destinationCapacity, writerPolicy, keepsAcknowledgedWrites, hold, destinationReady},
	{forestall.Failover, relocating}:    {sourceValid, operation, movable, placed, writerPolicy, hold},
	{forestall.Restart, routine}:        {operation, sourceValid, keepsStandbyData, stillFailing, hold},
	{forestall.RollingRestart, routine}: {operation, allRunning, hold},
	{forestall.RestoreBackup, routine}:  {operation, restorable, hold},
	{forestall.Remedy, routine}:         {operation, commandValid, hold},
	{forestall.Drill, routine}:          {operation, standbyValid, hold, allHealthy, destinationReady, destinationCapacity, destinationHoldDown},
	{forestall.Deprovision, routine}:    {operation, removalTargetValid, hold},
	{forestall.PreProvision, routine}:   {operation, targetValid, hold, placed},
	{forestall.Rollout, routine}:        {rolloutSupported, sourceValid, releaseDiffers, coolDown, storm, operation, targetValid, hold, placed},
}

var plannedMoveGuards = []check{
	operation, writerPolicy, sourceValid, standbyValid, syncStandbysRemain, coolDown, hold, storm,
	destinationReady, destinationCapacity, destinationHoldDown, destinationMinimum, unitOrder,
}

// guardsFor evaluates the guards that apply to p.
func (k *situation) guardsFor(p proposal) []forestall.Guard {
	own, last := automaticGuards[p.operationType()], []check{autonomous, only(failsOver, leaseProof)}
	switch {
	case p.kind == "":
		return []forestall.Guard{operation(k, p)}
	case k.in.Asked == nil:
	case k.in.Spec.Stopped():
		own, last = []check{notStopped}, nil
	default:
		if own, last = requestGuards[p.operationType()], last[1:]; own == nil {
			own = []check{operation, hold}
		}
	}
	all := make([]forestall.Guard, 0, len(own)+1)
	for _, evaluate := range slices.Concat(firstGuards, own, last) {
		if evaluate == nil {
			all = slices.Concat(all, p.place.guards(), p.baseline.guards())
		} else if g := evaluate(k, p); g.Name != "" {
			all = append(all, g)
		}
	}
	return all
}

func failsOver(_ *situation, p proposal) bool { return p.kind == forestall.Failover }
func resets(_ *situation, p proposal) bool    { return p.reset }
func hasSource(k *situation, _ proposal) bool { return k.source != nil }

func removesStandby(k *situation, p proposal) bool {
	return slices.Contains(k.standby, p.dest) && !k.failed()
}

// stillNeeded requires fresh evidence for a new instance or standby, unless the spec itself asks for it.
func stillNeeded(k *situation, p proposal) forestall.Guard {
	switch {
	case k.failed(), k.source == nil:
		return stillFailing(k, p)
	case p.consented:
		return forestall.Guard{}
	}
	return freshness(k, p)
}
