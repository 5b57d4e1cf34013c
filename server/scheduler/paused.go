package scheduler

import (
	"fmt"

	"github.com/forestall/forestall/api/forestall"
)

// ClassPaused is the class of a decision about a VM that is paused.
const ClassPaused = "failed-paused"

// suspended reports whether m is an active VM that an operator has paused. It counts as failed,
// but it can be migrated.
func (k *situation) suspended(m *Member) bool {
	return k.condition(m).Paused == forestall.PausedOnRequest && m.IsActive()
}

func (k *situation) failedWhilePaused() bool { return k.failed() && k.condition(k.source).Paused != "" }

// resumePaused handles a failed VM that is paused, and never discards its memory. If resuming has
// failed, a group of interchangeable VMs also fails over, and leaves the paused VM untouched.
func (k *situation) resumePaused() proposal {
	m := k.source
	manually := fmt.Sprintf("run virsh resume %s on %s", m.VM.Domain, m.Node)
	switch {
	case k.condition(m).Paused != forestall.PausedByIOError:
		return proposal{final: true, why: fmt.Sprintf("%s was paused outside Forestall and is left alone; to continue it, %s", m.ID, manually)}
	case k.autonomy(proposal{kind: forestall.Restart}) != forestall.Auto:
		return proposal{final: true, why: fmt.Sprintf("QEMU paused %s because of an I/O error or a full disk; repair its storage or free space, then %s", m.ID, manually)}
	}
	return proposal{act: true, final: k.singleVM(), kind: forestall.Restart, resume: true, source: m, why: "QEMU paused it because of an I/O error or a full disk"}
}
