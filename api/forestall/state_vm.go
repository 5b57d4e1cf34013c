package forestall

// Migrate moves a running VM to another node. The resource keeps its ID and address.
const Migrate OperationKind = "migrate"

// Operations that stop and start a VM or an instance of a service; see GroupSpec.Stopped. Only the planner starts them.
const (
	StopVM  OperationKind = "stop"
	StartVM OperationKind = "start"
)

// VerbReset resets a VM whose guest hangs. It never boots or resumes one.
const VerbReset TaskVerb = "reset"

// Task actions that move a VM. They correspond to the methods of drivers.Migrator.
const (
	VerbReceive TaskVerb = "receive"
	VerbMigrate TaskVerb = "migrate"
	VerbSettle  TaskVerb = "settle"
	VerbVacate  TaskVerb = "vacate"
)

// GuestSignals is the prefix of the signals that describe the inside of a VM.
const GuestSignals = "guest."

// VMInfo describes a resource that is a virtual machine, as its agent last reported it.
type VMInfo struct {
	Domain string `json:"domain,omitempty"` // name on the hypervisor
	CPUs   int    `json:"cpus,omitempty"`   // configured size, which is reduced for a standby
	Memory Bytes  `json:"memory,omitempty"`
	// Definition is what the driver needs to take over the VM on another node. It is empty
	// if the VM was moved or removed outside Forestall.
	Definition string `json:"definition,omitempty"`
	// Unreported is true if the guest kept serving after its node had stopped reporting. An
	// operator may then have moved the VM or changed its disks unnoticed.
	Unreported bool `json:"unreported,omitempty"`
}

// VMTask holds the parameters that only tasks for a VM have.
type VMTask struct {
	Definition string `json:"definition,omitempty"` // see VMInfo
	Adopt      bool   `json:"adopt,omitempty"`      // take over the running domain instead of creating one
	IP         string `json:"ip,omitempty"`         // address for a new VM
	Size       string `json:"size,omitempty"`       // size of a new standby
	Node       NodeID `json:"node,omitempty"`       // destination of a migration
	Host       string `json:"host,omitempty"`       // address of Node
	// Guest is set for takeover checks, and for the check before a live migration.
	Guest GuestState `json:"guest,omitempty"`
	// Unreported is VMInfo.Unreported, for the check before an automatic failover.
	Unreported bool `json:"unreported,omitempty"`
	// Impatient makes a migration give up soon after its transfer stalls, because another attempt follows.
	Impatient bool `json:"impatient,omitempty"`
}

// GuestState is what the probes of all nodes show about a VM. It is empty if that is unknown.
type GuestState string

// Values of GuestState.
const (
	GuestServing  GuestState = "serving"
	GuestIsolated GuestState = "isolated" // probes pass on its own host, and fail on all others
	GuestFailing  GuestState = "failing"  // all probes fail, or an I/O error has paused it
)

// Troubled reports whether clients cannot use the guest.
func (g GuestState) Troubled() bool { return g == GuestIsolated || g == GuestFailing }

// UplinkState is the state of a host's connection to a VM's network. It is empty if that is unknown.
type UplinkState string

// Values of UplinkState.
const (
	UplinkDown   UplinkState = "down"   // it has no carrier, or does not forward
	UplinkSilent UplinkState = "silent" // it has a carrier, but no machine responds through it
	UplinkLinked UplinkState = "linked" // it has a carrier, and cannot be tested further
	UplinkWorks  UplinkState = "works"  // a machine on the guest's network responds through it
)

// StorageState is whether a host can use a VM's shared disks. It is empty if that is unknown.
type StorageState string

// Values of StorageState.
const (
	StorageWorks  StorageState = "works"
	StorageBroken StorageState = "broken"
	StorageFull   StorageState = "full"
)

// VMPaths is one host's access to the network and the disks of a VM. Comparing two hosts shows
// whether a move would help.
type VMPaths struct {
	Uplink       UplinkState  `json:"uplink,omitempty"`
	ReachesGuest bool         `json:"reaches_guest,omitempty"`
	Storage      StorageState `json:"storage,omitempty"`
}

// PauseCause is the reason for which a VM is paused. A paused VM keeps its memory.
type PauseCause string

// Values of PauseCause.
const (
	PausedByIOError PauseCause = "io-error" // includes a full disk
	PausedOnRequest PauseCause = "request"  // by an operator, or by a tool such as a backup
)

// VerbResume continues a VM that is PausedByIOError. It never boots one.
const VerbResume TaskVerb = "resume"

// Presence is the state of a VM on one node after a migration has ended.
type Presence string

// Values of Presence.
const (
	VMRunning Presence = "running"
	VMHalted  Presence = "halted" // defined, but paused or shut off
	VMAbsent  Presence = "absent"
	// VMInterrupted is a VM that is shut off because its node restarted while it was there.
	// Only a search for copies reports it.
	VMInterrupted Presence = "interrupted"
)

// Relocates reports whether o moves its source resource itself to o.Node, by a live
// migration or by a restart after fencing.
func (o Operation) Relocates() bool {
	return o.Kind == Migrate || o.Kind == Failover && o.SourceNode != ""
}
