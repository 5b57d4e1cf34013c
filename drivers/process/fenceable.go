package process

import (
	"errors"

	"github.com/forestall/forestall/drivers"
)

var errNoCgroup = errors.New("the agent has no cgroup v2 directory, so a child process could escape fencing; run the agent with the packaged systemd unit on Linux 5.7 or later, or set cgroup in its configuration")

// checkFenceable returns an error unless the guardian would find every process of the instance
// when its lease expires (safety rule 1). Only a cgroup guarantees that.
func (d *Driver) checkFenceable(ref drivers.Ref, r record) error {
	if d.cfg.Cgroup == "" {
		return errNoCgroup
	}
	if !cgroupMembers(d.group(ref.Resource))[r.PID] && r.alive() {
		return errors.New("the instance was started outside its cgroup, so a child process could escape fencing; run forestall group restart " + string(ref.Group))
	}
	if d.cfg.CheckGuardian != nil {
		return d.cfg.CheckGuardian()
	}
	return nil
}
