package fsm

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// FeatureVersion is the cluster feature version. It is replicated state that determines how
// Apply behaves and what the log may contain. A release that changes either must raise
// Newest and keep the old behaviour for lower versions. The leader raises the version
// once all servers support it (docs/adr/0176). Until then, the servers can be
// downgraded.
type FeatureVersion uint32

// The range of feature versions.
const (
	// Newest is the highest cluster feature version that this release supports.
	Newest = PositiveProof
	// Previous is that of the previous release. Upgrades cannot skip a release, so the leader raises a
	// lower version to it at once, unless that would change the meaning of a stored spec.
	Previous FeatureVersion = 7
)

// What each feature version enables.
const (
	// EpochRetry allows a new epoch without another fencing proof when a writer's
	// activation is retried or a running writer is reactivated (docs/adr/0040).
	EpochRetry FeatureVersion = 2

	// Recovery enables restoring a snapshot file through the log (docs/adr/0150).
	Recovery FeatureVersion = 3

	// Followers enables tracking which standbys have replicated from the current writer
	// (docs/adr/0040).
	Followers FeatureVersion = 4
	// Outcomes enables recording outcomes on decisions.
	Outcomes FeatureVersion = 4
	// ProbeOptions enables options and expectations on probes.
	ProbeOptions FeatureVersion = 4
	// Balance enables a group's load balancing and response timeout settings.
	Balance FeatureVersion = 4
	// Rollouts enables release artifacts and canary rollouts.
	Rollouts FeatureVersion = 4
	// UserTokens enables join tokens for users.
	UserTokens FeatureVersion = 4
	// Models enables replicated model statistics and model promotion.
	Models FeatureVersion = 4

	// Capacity enables host providers, the standby optimiser and environment spend limits.
	Capacity FeatureVersion = 5
	// Federated enables federation.
	Federated FeatureVersion = 5
	// Security enables limited roles, second-person approval, key rotation, the revocation
	// of removed servers, and the TLS and env_file spec fields.
	Security FeatureVersion = 5
	// VirtualMachines enables the libvirt driver and moving a resource between nodes.
	VirtualMachines FeatureVersion = 5
	// Availability enables manual failover in any state, rolling restarts, API tokens
	// and the spec fields that were added with them.
	Availability FeatureVersion = 5
	// Monitoring enables the monitoring section of group specs.
	Monitoring FeatureVersion = 5
	// ScoringModels enables selecting the model that computes the Failure Score, and
	// storing training examples with predictions.
	ScoringModels FeatureVersion = 5
	// ListedMembers enables groups whose spec lists existing endpoints or units.
	ListedMembers FeatureVersion = 5

	// AddressChanges enables SetAddress.
	AddressChanges FeatureVersion = 6
	// ConfinedGroups enables the spec field confined.
	ConfinedGroups FeatureVersion = 6
	// Delegations enables the delegation of cross-site groups.
	Delegations FeatureVersion = 6
	// FailsafeSuspension lets a writer be replaced after all other members were lost (docs/adr/0090).
	FailsafeSuspension FeatureVersion = 6
	// LeaseScopes lets the writer of a cross-site group continue without the other datacenters
	// while none of them could take over (docs/adr/0309).
	LeaseScopes FeatureVersion = 6
	// ReadTraffic enables read-only addresses and role checks.
	ReadTraffic FeatureVersion = 6
	// SharedListeners enables routing by host name, affinity and the PROXY protocol.
	SharedListeners FeatureVersion = 6
	// ObservedMembers enables replacing all active members of a group that is only observed.
	ObservedMembers FeatureVersion = 6
	// EnvironmentMoves enables the failover and failback of a whole environment, and the
	// failover key of environments.
	EnvironmentMoves FeatureVersion = 6
	// ProviderRecovery enables launch templates, several subnets, warm pools, the destruction of
	// unreachable hosts, and the records of a provider's health and bill (docs/adr/0322).
	ProviderRecovery FeatureVersion = 6
	// QueuedRestarts makes routers queue clients while a database's primary restarts. A
	// leader of an earlier release would finish the restart without restoring the route.
	QueuedRestarts FeatureVersion = 6
	// RedisOptions enables spec fields; see forestall.GroupSpec.FeatureVersion.
	RedisOptions FeatureVersion = 6
	// reservedIDs keeps the IDs of released resources from being used again.
	reservedIDs FeatureVersion = 6
	// Remedies enables remedy commands, the record of each remedy's result, and the horizon of
	// long-term predictions (docs/adr/0312).
	Remedies FeatureVersion = 6
	// Backups enables backup settings and the restore operation (docs/adr/0314).
	Backups FeatureVersion = 6
	// GroupRollouts enables rollouts that cover a whole group, and the revisions of a service.
	GroupRollouts FeatureVersion = 6
	// HistorySeeding is the cluster feature version that accepts monitoring.prometheus without a query.
	HistorySeeding FeatureVersion = 6
	// ShutdownHandOver lets the planner move a group off a host that is shutting down. Such a move
	// accepts a recently recovered standby, and does not wait for dependent groups.
	ShutdownHandOver FeatureVersion = 6
	// StartOptions enables start_timeout, systemd units without a port, and the deletion of a
	// service that is starting.
	StartOptions FeatureVersion = 6
	// Topologies enables node labels, host selectors, standby options, the failover lag limit,
	// declared slots and external primaries.
	// From this version on, a database keeps the standbys of all its permanent rules.
	Topologies FeatureVersion = 6
	// FollowVMs enables migrations that record a move which an operator has already made.
	FollowVMs FeatureVersion = 6
	// ResumeVMs exempts the resume of a paused VM from policy.on_failure.restarts.
	ResumeVMs FeatureVersion = 6
	// VMPolicies enables the desired state, resets, start order and anti-affinity of VMs, and the
	// parallel evacuation of a hypervisor.
	VMPolicies FeatureVersion = 6
	// SelfFencing enables watchdog sessions (docs/adr/0320).
	SelfFencing FeatureVersion = 6
	// WatcherTakeover enables SetWatcher.
	WatcherTakeover FeatureVersion = 6
	// FederatedRecovery keeps a restored datacenter from taking over cross-site groups, and
	// enables rebuilding the federation log (docs/adr/0150).
	FederatedRecovery FeatureVersion = 6
	// ConcurrentRecovery removes storm mode and the reactive budget from failovers, and enables
	// group priorities.
	ConcurrentRecovery FeatureVersion = 6

	// ImpairedMoves treats a switchover from an impaired instance like one of ShutdownHandOver.
	ImpairedMoves FeatureVersion = 7
	// RequestRouting balances the calls of a service that has a gRPC probe and names no protocol.
	RequestRouting FeatureVersion = 7
	// ProvenRollouts fails a rollout that has become a failover to an unproven release.
	ProvenRollouts FeatureVersion = 7
	// DeclaredInstances lets the planner move a service's instances off a crowded host, and remove surplus
	// ones even if they have failed or its autonomy is not auto.
	DeclaredInstances FeatureVersion = 7
	// RescueRollouts lets an operator roll out a release to a service that has failed.
	RescueRollouts FeatureVersion = 7
	// LostCommits enables NoteLostCommits (docs/adr/0150).
	LostCommits FeatureVersion = 7
	// PowerRecords enables SetPower (docs/adr/0328).
	PowerRecords FeatureVersion = 7
	// RepairMigrations lets the planner migrate a VM that counts as failed because it is unreachable.
	RepairMigrations FeatureVersion = 7
	// ReasonCodes stores what decisions need to know about earlier changes in fields, instead of in their
	// reasons: forestall.ReasonCode, Operation.Move and StepRecord.Paused (docs/adr/0326).
	ReasonCodes FeatureVersion = 7
	// EvacuationMoves stores a datacenter's evacuation as a Move, and the resource of a drain.
	EvacuationMoves FeatureVersion = 7
	// Tolerances derives a group's lease from policy.on_failure.grace, and gives new groups longer
	// defaults (docs/adr/0327).
	Tolerances FeatureVersion = 7

	// keptRelaying exempts the groups that were created before RequestRouting from it.
	keptRelaying FeatureVersion = 8
	// PositiveProof stores the evidence that promotions, deletions and new copies need, and the checks
	// of a canary. A rollout stops the instances that it replaces. A move may end with its clients still queued.
	// The predictive operations that leave one host count once against the budgets.
	PositiveProof FeatureVersion = 8
)

// checkSupported returns ErrTooNew for the feature version of a later release.
func (r FeatureVersion) checkSupported() error {
	if r > Newest {
		return fmt.Errorf("%w: the cluster feature version is %d, but this server supports up to %d", ErrTooNew, r, Newest)
	}
	return nil
}

// Has reports whether the cluster feature version is at least r.
func (s State) Has(r FeatureVersion) bool { return s.cluster.Rules >= r }

// MayWrite returns an error if a command needs a higher cluster feature version. Such a command
// must not reach the log, because it would stop older servers.
func (s State) MayWrite(commands ...Command) error {
	have := s.cluster.Rules
	for _, c := range commands {
		if init, ok := c.(InitCluster); ok {
			have = max(have, init.Rules)
		}
		if need := requiredVersion(c); have < need {
			return fmt.Errorf("%w: requires cluster feature version %d (current: %d); upgrade all servers and retry after 24 hours", forestall.ErrRefused, need, max(have, 1))
		}
	}
	return nil
}

// requiredVersion returns the highest feature version that introduced c or one of the fields that it
// sets, or 0 for the first version.
func requiredVersion(c Command) (need FeatureVersion) {
	if put, ok := c.(PutGroup); ok {
		need = FeatureVersion(put.Spec.FeatureVersion())
	}
	for _, f := range commandFeatures {
		if f.version > need && f.usedBy(c) {
			need = f.version
		}
	}
	return need
}

// commandFeature is a command, or a use of one, that earlier releases cannot read.
type commandFeature struct {
	version FeatureVersion
	usedBy  func(Command) bool
}

// command returns the feature that every command of type C uses.
func command[C Command](version FeatureVersion) commandFeature {
	return field(version, func(C) bool { return true })
}

// field returns the feature that a command of type C uses if set is true.
func field[C Command](version FeatureVersion, set func(C) bool) commandFeature {
	return commandFeature{version, func(c Command) bool {
		typed, ok := c.(C)
		return ok && set(typed)
	}}
}

// commandFeatures lists them all, in any order. Group specs declare their own.
var commandFeatures = []commandFeature{
	command[NoteHoldings](Recovery), command[StageSnapshot](Recovery), command[RestoreSnapshot](Recovery), command[WaiveNode](Recovery), command[AcceptGroup](Recovery),

	command[NoteFollower](Followers), command[PutModel](Models), command[RecordAlarm](Models),
	field(Outcomes, func(c RecordDecision) bool { return c.Decision.Outcome != nil }),
	field(Rollouts, func(c RecordDecision) bool { return c.Decision.BaselineNode != "" }),
	field(Rollouts, func(c StartOperation) bool { return c.Operation.Rollout != nil }),
	field(UserTokens, func(c PutToken) bool { return slices.Contains(forestall.UserRoles, c.Token.Role) }),

	command[PutFederation](Federated), command[ExportGroups](Federated), command[ImportGroups](Federated),
	command[PutHost](Capacity), command[PutUsage](Capacity), command[PutLedger](Capacity),
	command[SetVM](VirtualMachines), command[Relocate](VirtualMachines), command[PutSecurity](Security),
	field(Availability, func(c StartOperation) bool {
		return c.Operation.Kind == forestall.RollingRestart || c.Operation.Manual != nil
	}),
	field(Availability, func(c PutToken) bool { return c.Token.Grant != nil }),
	field(Capacity, func(c PutEnvironment) bool { return c.Environment.UsesCapacityOptions() }),
	field(ScoringModels, func(c RecordAlarm) bool { return c.Alarm.Examples != nil }),
	field(Security, func(c PutToken) bool { return c.Token.Scope != nil }),
	field(VirtualMachines, func(c StartOperation) bool { return c.Operation.Relocates() }),
	field(VirtualMachines, func(c RecordDecision) bool { return c.Decision.Operation == forestall.Migrate }),

	command[DelegateGroup](Delegations), command[RecallGroup](Delegations), command[EndDelegation](Delegations),
	command[AssumeGroup](Delegations), command[ReturnGroup](Delegations), command[ForgetAssumed](Delegations),
	command[StartMove](EnvironmentMoves), command[UpdateMove](EnvironmentMoves), command[CancelMove](EnvironmentMoves),
	command[SetWatchdog](SelfFencing), command[SuspendFailsafe](FailsafeSuspension), command[SetLeaseScope](LeaseScopes),
	command[SetAddress](AddressChanges), command[SetWatcher](WatcherTakeover), command[SetLagging](Topologies),
	command[SteerRollout](GroupRollouts), command[JudgeRemedy](Remedies),
	field(Backups, func(c StartOperation) bool {
		return c.Operation.Kind == forestall.RestoreBackup || c.Operation.Target != nil
	}),
	field(EnvironmentMoves, func(c PutEnvironment) bool { return c.Environment.Failover != "" }),
	field(FederatedRecovery, func(c NoteHoldings) bool { return len(c.Holdings.CrossSite) > 0 }),
	field(FederatedRecovery, func(c PutFederation) bool { return len(c.Federation.Unconfirmed) > 0 || c.Federation.Rebuilding }),
	field(GroupRollouts, func(c StartOperation) bool { return c.Operation.Progress != nil }),
	field(ProviderRecovery, func(c PutHost) bool {
		return c.Host.Launch != Launch{} || c.Host.Halted || c.Host.Unreachable || c.Host.Size.WarmPool != 0
	}),
	field(ProviderRecovery, func(c PutLedger) bool {
		return c.Ledger.Launches != Launches{} || c.Ledger.Bill != Bill{} || len(c.Ledger.SubnetFailed) > 0
	}),
	field(ProviderRecovery, func(c PutEnvironment) bool {
		p := c.Environment.Provider
		return p != nil && (p.EC2 != nil && (p.EC2.LaunchTemplate != "" || len(p.EC2.Subnets) > 0) ||
			slices.ContainsFunc(p.Sizes, func(s forestall.HostSize) bool { return s.WarmPool != 0 }))
	}),
	field(Remedies, func(c StartOperation) bool {
		o := c.Operation
		return o.Kind == forestall.Remedy || o.Signal != "" || o.Horizon != 0 || o.DataSize != 0
	}),
	field(PositiveProof, func(c StartOperation) bool { return c.Operation.Kind == forestall.Remedy && c.Operation.Node != "" }),
	field(Remedies, func(c RecordDecision) bool { return c.Decision.Signal != "" || c.Decision.Horizon != 0 }),
	field(Remedies, func(c RecordAlarm) bool { return c.Alarm.Horizon != 0 }),
	field(Remedies, func(c ImportGroups) bool {
		return slices.ContainsFunc(c.Transfer.Groups, func(g forestall.Group) bool { return len(g.Remedies)+len(g.Spec.Remedies) > 0 })
	}),
	field(Topologies, func(c PutNode) bool { return c.Node.Labels != "" }),
	field(VMPolicies, func(c StartOperation) bool {
		return c.Operation.Kind == forestall.StopVM || c.Operation.Kind == forestall.StartVM
	}),

	command[SettleLease](Tolerances), command[NoteLostCommits](LostCommits),
	field(Tolerances, func(c ImportGroups) bool { return slices.ContainsFunc(c.Transfer.Groups, hasTiming) }),
	field(Tolerances, func(c AssumeGroup) bool { return hasTiming(c.State.Group) }),
	field(EvacuationMoves, func(c StartMove) bool { return c.Request.Kind == MoveEvacuation || c.Request.Resource != "" }),
	field(ReasonCodes, func(c Transition) bool { return c.Code != "" }),
	field(ReasonCodes, func(c EndOperation) bool { return c.Code != "" }),
	command[SetPower](PowerRecords),
	field(ReasonCodes, func(c PutHost) bool { return c.Host.Code != "" }),
	field(ReasonCodes, func(c StartOperation) bool { return c.Operation.Move != "" }),
	field(ReasonCodes, func(c AdvanceOperation) bool { return c.Paused != 0 }),

	command[SetPositions](PositiveProof),

	field(PositiveProof, func(c EndOperation) bool { return c.Cause != "" || c.Remedy != "" }),
	field(PositiveProof, func(c ImportGroups) bool { return slices.ContainsFunc(c.Transfer.Resources, hasFailedRepair) }),
	field(PositiveProof, func(c AssumeGroup) bool { return slices.ContainsFunc(c.State.Resources, hasFailedRepair) }),
	command[RecordChecks](PositiveProof),
	field(PositiveProof, func(c AssumeGroup) bool { return slices.ContainsFunc(c.State.Operations, hasChecks) }),
	field(PositiveProof, func(c ImportGroups) bool { return slices.ContainsFunc(c.Transfer.Groups, hasDefaultRestart) }),
	field(PositiveProof, func(c AssumeGroup) bool { return hasDefaultRestart(c.State.Group) }),
	field(PositiveProof, func(c NoteHoldings) bool { return c.Holdings.LeasesComplete || len(c.Holdings.Leases) > 0 }),
	command[NoteTraffic](PositiveProof),
	field(PositiveProof, func(c PutToken) bool { return c.Token.Role == RoleHost }),
	command[Scale](PositiveProof), command[PutDemand](PositiveProof),
	field(PositiveProof, func(c ImportGroups) bool { return slices.ContainsFunc(c.Transfer.Resources, hasTraffic) }),
	field(PositiveProof, func(c AssumeGroup) bool { return slices.ContainsFunc(c.State.Resources, hasTraffic) }),
}
