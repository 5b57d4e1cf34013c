package vm

import (
	"fmt"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// ClassStopped is the class of a decision about a group that is stopped on purpose, or is being
// stopped or started.
const ClassStopped = "stopped"

// StoppedVM reports whether the group's VM is stopped on purpose or should be. No other policy
// rule applies then.
func StoppedVM(k *situation.Group) bool {
	return k.In.Spec.Stopped() || k.Source != nil && k.Source.Stopped
}

// ApplyDesiredState stops or starts the VM. Applying the spec was the operator's consent.
func ApplyDesiredState(k *situation.Group) situation.Proposal {
	m, op := k.Source, k.In.Status.Operation
	p := situation.Proposal{Act: true, Kind: forestall.StopVM, Consented: true, Source: m, Why: "libvirt.state is stopped"}
	switch {
	case op != nil && !k.YieldsTo(op, p):
		return k.AwaitOperation()
	case m == nil:
		return situation.Proposal{Why: p.Why}
	case !k.In.Spec.Stopped() && !k.AgentAvailable(m):
		return situation.Proposal{Why: fmt.Sprintf("%s should run again, but %s is not available; the VM fails over if that host is lost", m.ID, m.Node)}
	case !k.In.Spec.Stopped():
		p.Kind, p.Why = forestall.StartVM, "libvirt.state is running"
	case m.Stopped && !k.Running(m):
		return situation.Proposal{Why: fmt.Sprintf("%s; to start the VM, run forestall group start %s", p.Why, k.In.Spec.ID)}
	case !k.AgentAvailable(m) || !k.Running(m) && !k.Exited(m):
		return situation.Proposal{Why: fmt.Sprintf("%s, but %s does not report the state of %s; it is shut down when that node does", p.Why, m.Node, m.ID)}
	case k.Condition(m).Paused != "":
		return situation.Proposal{Why: fmt.Sprintf("%s, but a paused guest cannot shut down; run virsh resume %s on %s, or virsh destroy to discard its memory", p.Why, m.VM.Domain, m.Node)}
	}
	return p
}
