package facts

import (
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// Limits on the age of usable evidence.
const (
	EvidenceTTL = 5 * time.Second
	futureSkew  = 2 * time.Second // evidence dated further in the future is ignored
)

// Recent reports whether evidence dated at is usable now: it has not expired and is not from
// the future.
func Recent(at, now time.Time) bool {
	return !at.IsZero() && now.Sub(at) <= EvidenceTTL && at.Sub(now) <= futureSkew
}

// Observation holds the observations of a resource other than its score. Decisions read them
// through [ConditionOf].
type Observation struct {
	// Running and Ready are reported by the resource's own agent. When that report expires
	// they become "unknown" and false, even if probes keep At current.
	Running string    `json:"running"` // yes, no, unknown
	Ready   bool      `json:"ready"`
	ReadyAt time.Time `json:"ready_at"` // when Ready was last seen true
	Why     string    `json:"why,omitempty"`
	// FailingFrom and PassingFrom are the sorted nodes from which probes currently fail or
	// pass.
	FailingFrom  []forestall.NodeID `json:"failing_from,omitempty"`
	PassingFrom  []forestall.NodeID `json:"passing_from,omitempty"`
	FailingSince time.Time          `json:"failing_since,omitzero"`
	// BlockedFrom lists the nodes that cannot connect to a standby whose probes pass on its own node.
	BlockedFrom []forestall.NodeID `json:"blocked_from,omitempty"`
	// UndecidedOn is set for a running standby whose probes fail only because other nodes cannot connect. It
	// lists the nodes, including its own, whose probes are inconclusive, as they are once its primary is gone.
	UndecidedOn []forestall.NodeID `json:"undecided_on,omitempty"`
	// Failure is the most specific way in which the probes fail, and FailureWhy describes it.
	Failure    forestall.ProbeFailure `json:"failure,omitempty"`
	FailureWhy string                 `json:"failure_why,omitempty"`
	// FailingProbe is the probe that fails in that way, and FailureStatus the HTTP status that it got, if any.
	FailingProbe  string `json:"failing_probe,omitempty"`
	FailureStatus int    `json:"failure_status,omitempty"`
	// ErrorsSince is since when a probe that has passed before, or the clients, get definite errors.
	ErrorsSince time.Time `json:"errors_since,omitzero"`
	// SilentSince is FailingSince, or the last sign of life or passing probe if that is later.
	SilentSince time.Time `json:"silent_since,omitzero"`
	// JustRecovered is true for ConfirmFor after an outage. Either all its probes had failed, or no other node had
	// reached it for half its tolerance.
	JustRecovered bool `json:"just_recovered,omitempty"`
	// Serving is true if it shows signs of life although probes fail.
	Serving bool `json:"serving,omitempty"`
	// Service is what its clients have lost.
	Service Service `json:"service,omitzero"`
	// ClientsServed is true if the routers' clients get their responses, despite a current or recent fault.
	ClientsServed bool `json:"clients_served,omitempty"`
	// Overload describes by how much the demand exceeds the capacity of its group. It is empty unless that was measured.
	Overload string `json:"overload,omitempty"`
	// AwaitedStandbys is the number of synchronous standbys for which a primary's commits wait in vain.
	AwaitedStandbys int `json:"awaited_standbys,omitempty"`
	// Unchecked is true if its agent reports, but cannot tell whether it runs.
	Unchecked bool `json:"unchecked,omitempty"`
	// Rejecting is true if it returns server errors for requests of a kind that it has never served.
	Rejecting bool `json:"rejecting,omitempty"`
	// LostStatements describes how a primary fails or blocks most writes or most statements, in the form "problem; remedy".
	LostStatements string `json:"lost_statements,omitempty"`
	// StandsIn is true for a standby that has recently served diverted requests.
	StandsIn bool `json:"stands_in,omitempty"`
	// Inconclusive describes a probe or status check that cannot run. It is no evidence about the resource.
	Inconclusive string `json:"inconclusive,omitempty"`
	// Fault and FaultWhy are those of forestall.Observed.
	Fault    forestall.Fault `json:"fault,omitempty"`
	FaultWhy string          `json:"fault_why,omitempty"`
	// HostOff is true if a fence device reports that its host is off, and nothing contradicts that.
	HostOff bool `json:"host_off,omitempty"`
	// Confirmed lists the other observers that confirm the failing probes: the leader,
	// and clients that connect through a router.
	Confirmed []forestall.NodeID `json:"confirmed,omitempty"`
	// Silent is true if the resource's agent has not reported for the failure grace period.
	Silent bool `json:"silent,omitempty"`
	// Unattended is true for a listed member that can take traffic without its agent, if that
	// agent is not reporting and probes pass on another node. It then counts as running and ready.
	Unattended bool `json:"unattended,omitempty"`
	// Paused is why a VM is paused, according to its agent.
	Paused forestall.PauseCause `json:"paused,omitempty"`
	// Unreachable is true if clients cannot connect to the resource.
	Unreachable bool `json:"unreachable,omitempty"`
	// Isolated is true if the resource works on its own host, but no other node has reached
	// it or replicated from it for the failure grace period.
	Isolated bool `json:"isolated,omitempty"`
	// Commits is true if the resource completes its agent's test commits, even if new
	// connections fail.
	Commits bool `json:"commits,omitempty"`
	// Busy is true if the resource runs, and one long command or request may explain its silence.
	// BusyFor is how long that may last; 0 means a minute.
	Busy    bool               `json:"busy,omitempty"`
	BusyFor forestall.Duration `json:"busy_for,omitempty"`
	// Flushing is true if the resource is a standby that is not ready but keeps flushing the
	// primary's log, as when its replay is paused or waits for a query.
	Flushing bool `json:"flushing,omitempty"`
	// Stalled is true if it is a standby that reports being ready but has stopped receiving the
	// primary's log. A standby notices a link that drops packets only after a timeout.
	Stalled bool `json:"stalled,omitempty"`
	// Transfers is true if one response advances, while the instance completes no other request.
	Transfers bool `json:"transfers,omitempty"`
	// DiskCrawls is true if the probes of a primary time out because of its disk, although it writes little.
	DiskCrawls bool `json:"disk_crawls,omitempty"`
	// Flapping is true for a standby whose replication has stalled twice, until it has outlasted their interval.
	Flapping bool `json:"flapping,omitempty"`
	// CaughtUp is true if it is a standby that is not ready but lacks at most the primary's last 10 s of writes.
	CaughtUp bool `json:"caught_up,omitempty"`
	// Behind is true if it is a standby whose position does not prove that it lacks only recent writes.
	// Like RolledBack, it follows from forestall.StandbyPositions.
	Behind bool `json:"behind,omitempty"`
	// RolledBack is true if it is a standby that has less data than it had replayed before.
	RolledBack bool `json:"rolled_back,omitempty"`
	// PositionLost is true if it is a standby that crashed before it had flushed the commits that it acknowledged.
	PositionLost bool `json:"position_lost,omitempty"`
	// ReadOnly is true if the resource's agent reports that it is running as a standby.
	ReadOnly bool `json:"read_only,omitempty"`
	// Probed is the number of probe results that this leader has received since the
	// resource first became ready. Passed is the number of those that passed.
	Probed int `json:"probed,omitempty"`
	Passed int `json:"passed,omitempty"`
	// Avoided is the largest reduction of the resource's weight by any router, in
	// permille. Routers reduce it during slow start and when the resource performs worse
	// than its peers.
	Avoided int `json:"avoided,omitempty"`
	// StoppedByShutdown is true if the resource was active when its host shut down, and has
	// not run since.
	StoppedByShutdown bool `json:"stopped_by_shutdown,omitempty"`
	// DataSize is the number of bytes that a standby would copy from it, or 0 if unknown.
	DataSize int64 `json:"data_size,omitempty"`
	// DataEmpty is forestall.Observed.DataEmpty.
	DataEmpty bool `json:"data_empty,omitempty"`
	// StartedFrom is forestall.Observed.StartedFrom.
	StartedFrom string `json:"started_from,omitempty"`
	// Unfenceable is the last reason that its agent gave why lease expiry would not stop it.
	Unfenceable string `json:"unfenceable,omitempty"`
	// Mismatch is forestall.DataState.Mismatch, or describes a checksum failure.
	Mismatch string `json:"mismatch,omitempty"`
	// OtherCollation is true if Mismatch is about a collation. Only an operator may promote such a standby.
	OtherCollation bool `json:"other_collation,omitempty"`
	// Replaying, Unprotected, Overridden and FrozenBy are those of forestall.DataState.
	Replaying   bool   `json:"replaying,omitempty"`
	Unprotected string `json:"unprotected,omitempty"`
	Overridden  string `json:"overridden,omitempty"`
	FrozenBy    string `json:"frozen_by,omitempty"`
	// Glass describes who promoted the resource with break-glass and why. It is empty
	// otherwise.
	Glass string    `json:"glass,omitempty"`
	At    time.Time `json:"at"` // time of the newest observation; zero if there is none
}
