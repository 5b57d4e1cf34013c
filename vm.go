package forestall

import (
	"slices"
	"strings"
)

// Migrate moves a running VM to another node. The resource keeps its ID and address.
const Migrate OperationKind = "migrate"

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
}

// VMTask holds the parameters that only tasks for a VM have.
type VMTask struct {
	Definition string `json:"definition,omitempty"` // see VMInfo
	Adopt      bool   `json:"adopt,omitempty"`      // take over the running domain instead of creating one
	IP         string `json:"ip,omitempty"`         // address for a new VM
	Size       string `json:"size,omitempty"`       // size of a new standby
	Node       NodeID `json:"node,omitempty"`       // destination of a migration
	Host       string `json:"host,omitempty"`       // address of Node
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

// Leased reports whether the group's active resource must hold a lease. A VM holds none,
// so that it survives the loss of its agent. Its host is powered off instead.
func (s GroupSpec) Leased() bool { return s.WriterPolicy != Multi && s.Libvirt == nil }

// HostSize returns the provider's host size that r asks for. It is empty if r.Size names
// the size of a VM instead.
func (s GroupSpec) HostSize(r StandbyRule) string {
	if s.Libvirt != nil {
		return ""
	}
	return r.Size
}

// ExpandVM replaces ${resource}, ${group} and ${ip} in text.
func (s GroupSpec) ExpandVM(text string, id ResourceID, ip string) string {
	return strings.NewReplacer("${resource}", string(id), "${group}", string(s.ID), "${ip}", ip).Replace(text)
}

// GuestNode returns the node whose agent runs inside r, or "".
func (s GroupSpec) GuestNode(r Resource) NodeID {
	if s.Libvirt == nil || s.Libvirt.GuestNode == "" {
		return ""
	}
	return NodeID(s.ExpandVM(s.Libvirt.GuestNode, r.ID, r.host()))
}

func (r Resource) host() string {
	return strings.Trim(r.Address[:max(0, strings.LastIndexByte(r.Address, ':'))], "[]")
}

// NewVM returns the address and size with which to create r, one of the group's members.
func (s GroupSpec) NewVM(r Resource, members []Resource) VMTask {
	var t VMTask
	if s.Libvirt == nil {
		return t
	}
	for _, ip := range slices.Backward(s.Libvirt.Addresses) {
		if !slices.ContainsFunc(members, func(m Resource) bool { return m.ID != r.ID && m.host() == ip }) {
			t.IP = ip
		}
	}
	// A rule places its standbys at home while the group is active in its environment.
	best := 0
	for _, rule := range s.Standbys {
		match := 0
		if rule.Environment == r.Environment {
			match += 2
		}
		if rule.Tier == r.Tier {
			match++
		}
		if match > best && len(members) > 1 {
			best, t.Size = match, rule.Size
		}
	}
	return t
}
