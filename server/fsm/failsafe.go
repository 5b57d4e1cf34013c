package fsm

import (
	"fmt"

	"github.com/forestall/forestall"
)

// FailsafeSuspension lets a writer be replaced after all other members were lost (docs/adr/0090).
const FailsafeSuspension Rules = 6

// SuspendFailsafe makes the writer of Epoch follow the policy fence instead of failsafe, or
// ends that. Once the writer has confirmed it, the expiry of its lease is proof without a member.
type SuspendFailsafe struct {
	Group   forestall.GroupID `json:"group"`
	Epoch   uint64            `json:"epoch"`
	Suspend bool              `json:"suspend"`
}

func (SuspendFailsafe) command() {}

// FailsafeSuspended reports whether the current writer of g is told fence instead of failsafe.
func FailsafeSuspended(g forestall.Group) bool {
	return g.ControlLoss.Epoch == g.Epoch && g.ControlLoss.SuspendedAt != 0
}

// wantedOnControlLoss returns the policy for the current writer of g, and the index of the
// state from which every renewal has carried it.
func wantedOnControlLoss(g forestall.Group) (want string, since uint64) {
	want = policy(g).OnControlLoss
	if want == forestall.Failsafe && FailsafeSuspended(g) {
		return forestall.Fence, max(g.Index, g.ControlLoss.SuspendedAt)
	}
	return want, g.Index
}

func (t *tx) suspendFailsafe(c SuspendFailsafe) error {
	g, ok := t.Group(c.Group)
	if !ok {
		return unknown("group", c.Group)
	}
	if err := checkEpoch(g, c.Epoch); err != nil {
		return fmt.Errorf("on_control_loss of %s: %w", c.Group, err)
	}
	writer, ok := t.SteadyWriter(c.Group)
	switch {
	case !ok || g.ControlLoss.Epoch != g.Epoch:
		return no("on_control_loss of %s: the group has no steady writer that uses peer lease grants", c.Group)
	case FailsafeSuspended(g) == c.Suspend:
		return nil
	}
	message := "%s will stop if it loses the servers, because the other members are down and cannot extend its lease"
	if c.Suspend {
		g.ControlLoss.SuspendedAt = t.index
	} else {
		g.ControlLoss = loosened(g, g.Spec)
		g.ControlLoss.SuspendedAt, message = 0, "%s follows policy.on_control_loss again"
	}
	t.putGroupRecord(g)
	t.emit(EventGroupChanged, info, forestall.Event{Group: c.Group}, g, message, writer.ID)
	return nil
}
