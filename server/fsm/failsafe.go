package fsm

import (
	"fmt"

	"github.com/forestall/forestall/api/forestall"
)

// SuspendFailsafe makes the writer of Epoch follow the policy fence instead of failsafe, or
// ends that. Once the writer has confirmed it, the expiry of its lease is proof without a member.
type SuspendFailsafe struct {
	Group   forestall.GroupID `json:"group"`
	Epoch   uint64            `json:"epoch"`
	Suspend bool              `json:"suspend"`
}

func (SuspendFailsafe) command() {}

// FailsafeSuspended reports whether the current writer of g is sent the policy fence instead of failsafe.
func FailsafeSuspended(g forestall.Group) bool {
	return g.ControlLoss.Epoch == g.Epoch && g.ControlLoss.SuspendedAt != 0
}

// wantedOnControlLoss returns the control-loss policy that the current writer of g should use,
// and the log index since which every lease renewal has included that policy.
func wantedOnControlLoss(g forestall.Group) (want string, since uint64) {
	want = policy(g).OnControlLoss
	if want == forestall.Failsafe && FailsafeSuspended(g) {
		return forestall.Fence, max(g.Index, g.ControlLoss.SuspendedAt)
	}
	return want, g.Index
}

// grantedWriter returns a group and its writer. It fails unless the epoch is current, and the
// writer is in phase steady and uses peer lease grants. setting is the prefix of the error
// message.
func (t *tx) grantedWriter(setting string, id forestall.GroupID, epoch uint64) (g forestall.Group, writer forestall.Resource, err error) {
	g, ok := t.Group(id)
	if !ok {
		return g, writer, unknown("group", id)
	}
	if err := checkEpoch(g, epoch); err != nil {
		return g, writer, fmt.Errorf("%s of %s: %w", setting, id, err)
	}
	if writer, ok = t.SteadyWriter(id); !ok || g.ControlLoss.Epoch != g.Epoch {
		return g, writer, refusef("%s of %s: the group has no steady writer that uses peer lease grants", setting, id)
	}
	return g, writer, nil
}

func (t *tx) suspendFailsafe(c SuspendFailsafe) error {
	g, writer, err := t.grantedWriter("on_control_loss", c.Group, c.Epoch)
	if err != nil || FailsafeSuspended(g) == c.Suspend {
		return err
	}
	message := "%s will stop if it loses the servers, because the other members are down and cannot extend its lease"
	if c.Suspend {
		g.ControlLoss.SuspendedAt = t.index
	} else {
		g.ControlLoss = relaxedControlLoss(g, g.Spec)
		g.ControlLoss.SuspendedAt, message = 0, "%s follows policy.on_control_loss again"
	}
	t.putGroupRecord(g)
	t.emit(EventGroupChanged, info, forestall.Event{Group: c.Group}, g, message, writer.ID)
	return nil
}
