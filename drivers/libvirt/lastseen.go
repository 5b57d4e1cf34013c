package libvirt

import (
	"os"

	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/host/procset"
)

// lastSeenFile holds the ID of the boot in which the VM was last seen on this node. After a
// reboot, libvirt no longer knows whether the domain stopped here or was migrated. The file is
// separate from the state file, because status checks run concurrently with tasks.
func lastSeenFile(ref drivers.Ref) string { return owned.PlaceOf(ref.Dir).At("boot") }

func (v *vm) lastSeenIn() string {
	boot, _ := os.ReadFile(lastSeenFile(v.ref)) // an unreadable file counts as never seen
	return string(boot)
}

// seenBeforeReboot reports whether the VM was on this node at the last status check of an earlier boot.
func (v *vm) seenBeforeReboot() bool {
	last, now := v.lastSeenIn(), procset.BootID()
	return last != "" && now != "" && last != now
}

// recordLastSeen updates lastSeenFile from the domain's state. It ignores errors, because a
// full disk must not make a running VM unready.
func (v *vm) recordLastSeen(s state) {
	switch last, now := v.lastSeenIn(), procset.BootID(); {
	case s != shutOff && s != migrated && s != undefined:
		if last != now {
			_ = durable.WriteFile(lastSeenFile(v.ref), []byte(now), 0o600)
		}
	case last == "":
	case s != shutOff, last == now && v.shutOffReasonLost():
		_ = durable.Remove(lastSeenFile(v.ref))
	}
}

// shutOffReasonLost reports whether libvirt responds but has no record that the domain stopped
// on this node.
func (v *vm) shutOffReasonLost() bool {
	stopped, err := v.stoppedOrFailedHere()
	return err == nil && !stopped
}
