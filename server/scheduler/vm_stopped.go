package scheduler

import (
	"fmt"

	"github.com/forestall/forestall/api/forestall"
)

// ClassStopped is the class of a decision about a VM that is stopped on purpose, or is being
// stopped or started.
const ClassStopped = "stopped"

// stoppedVM reports whether the group's VM is stopped on purpose or should be. No other policy
// rule applies then.
func (k *situation) stoppedVM() bool {
	return k.in.Spec.Stopped() || k.source != nil && k.source.Stopped
}

// applyDesiredState stops or starts the VM. Applying the spec was the operator's consent.
func (k *situation) applyDesiredState() proposal {
	m, op := k.source, k.in.Status.Operation
	p := proposal{act: true, kind: forestall.StopVM, consented: true, source: m, why: "libvirt.state is stopped"}
	switch {
	case op != nil && !k.yieldsTo(op, p):
		return k.awaitOperation()
	case m == nil:
		return proposal{why: p.why}
	case !k.in.Spec.Stopped() && !k.agentAvailable(m):
		return proposal{why: fmt.Sprintf("%s should run again, but %s is not available; the VM fails over if that host is lost", m.ID, m.Node)}
	case !k.in.Spec.Stopped():
		p.kind, p.why = forestall.StartVM, "libvirt.state is running"
	case m.Stopped && !k.running(m):
		return proposal{why: fmt.Sprintf("%s; to start the VM, run forestall group start %s", p.why, k.in.Spec.ID)}
	case !k.agentAvailable(m) || !k.running(m) && !k.exited(m):
		return proposal{why: fmt.Sprintf("%s, but %s does not report the state of %s; it is shut down when that node does", p.why, m.Node, m.ID)}
	case k.condition(m).Paused != "":
		return proposal{why: fmt.Sprintf("%s, but a paused guest cannot shut down; run virsh resume %s on %s, or virsh destroy to discard its memory", p.why, m.VM.Domain, m.Node)}
	}
	return p
}

// notStopped blocks the manual operations on a stopped VM.
func notStopped(k *situation, _ proposal) forestall.Guard {
	return guard("source", false, "libvirt.state is stopped", "a VM that should run", "run forestall group start "+string(k.in.Spec.ID))
}
