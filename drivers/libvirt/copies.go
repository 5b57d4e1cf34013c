package libvirt

import (
	"context"
	"fmt"
	"slices"

	lv "github.com/digitalocean/go-libvirt"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/drivers"
)

// findCopy reports what this node has of a VM that is assigned to another one.
func findCopy(ctx context.Context, ref drivers.Ref, id identity) (drivers.Result, error) {
	v, err := connect(ctx, ref, record{identity: id})
	if err != nil {
		return drivers.Result{}, err
	}
	defer v.Close()
	s, err := v.state()
	res := drivers.Result{Presence: forestall.VMRunning, Message: "the domain is " + string(s)}
	switch {
	case err != nil:
		return drivers.Result{}, err
	case s == running:
		res.Address = v.address()
	case s == undefined:
		res.Presence = forestall.VMAbsent
	case s == shutOff, s == migrated:
		res.Presence = forestall.VMHalted
	}
	return res, nil
}

// checkLatestDisks returns an error if the local disks of a stopped VM may be outdated,
// because node ref.From has the domain too and libvirt did not see it stop here.
func (v *vm) checkLatestDisks() error {
	if v.ref.From == "" || v.spec.Storage == forestall.StorageShared {
		return nil
	}
	_, reason, err := v.DomainGetState(v.domain(), 0)
	stoppedHere := []lv.DomainShutoffReason{lv.DomainShutoffShutdown, lv.DomainShutoffDestroyed, lv.DomainShutoffCrashed, lv.DomainShutoffSaved}
	if err != nil || slices.Contains(stoppedHere, lv.DomainShutoffReason(reason)) {
		return err
	}
	return fmt.Errorf("domain %s is also defined on %s, whose disks may be newer; start the right copy with virsh start, or undefine the one on %[2]s", v.Name, v.ref.From)
}
