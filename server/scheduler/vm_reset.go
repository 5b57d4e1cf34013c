package scheduler

import (
	"fmt"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// ClassReset is the class of a decision about a hung guest that has libvirt.reset_after.
const ClassReset = "failed-reset"

// A guest is reset at most maxResets times within resetWindow.
const (
	maxResets   = 3
	resetWindow = 24 * time.Hour
)

// recentResets returns VMContext.Resets.
func (c *fleetTotals) recentResets(g forestall.Group) (n int) {
	if g.Spec.Libvirt.ResetAfter == 0 {
		return 0
	}
	for op := range c.state.History(g.Spec.ID) {
		switch {
		case op.Kind != forestall.Restart:
		case op.RequestedBy != fsm.ActorPlanner:
			n = 0
		case op.Step == fsm.StepReset && op.State == forestall.Succeeded && c.now.Sub(op.EndedAt) < resetWindow:
			n++
		}
	}
	return n
}

// resettable reports whether the guest of a running VM responds to no node, including its own.
// Probes that fail only on other nodes indicate the network.
func (k *situation) resettable() bool {
	m, is := k.source, k.condition(k.source)
	return k.in.Spec.Libvirt.ResetAfter > 0 && k.failed() && k.reporting(m) && is.Runs() && is.Hangs() && !is.Ready && is.Paused == ""
}

// resetGuest resets the guest once it has hung for libvirt.reset_after. That time doubles with each
// reset, so that a slow boot, such as one with a file system check, can finish.
func (k *situation) resetGuest() proposal {
	m, n := k.source, k.in.VM.Resets
	hung := k.in.Now.Sub(later(later(m.Seen.FailingSince, m.Seen.ReadyAt), later(m.HealthSince, m.RestartedAt)))
	switch delay := k.in.Spec.Libvirt.ResetAfter << min(n, maxResets); {
	case n >= maxResets:
		return proposal{why: fmt.Sprintf("%s; it was reset %d times within a day and is left alone; check its console, then run forestall group restart %s", k.failure(), n, k.in.Spec.ID)}
	case hung < delay.D():
		return proposal{why: fmt.Sprintf("%s; the guest may be rebooting, and is reset after %s without a response", k.failure(), delay.Short())}
	}
	why := fmt.Sprintf("its guest has accepted no connection for %s, even from %s; reset %d of %d", hung.Round(time.Second), m.Node, n+1, maxResets)
	return proposal{act: true, kind: forestall.Restart, reset: true, source: m, why: why}
}
