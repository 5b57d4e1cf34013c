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

// takeOver makes a domain that has arrived on this node persistent, and gives it a state
// file. Both are missing only if an operator moved it.
func (v *vm) takeOver() error {
	persistent, err := v.DomainIsPersistent(v.domain())
	if err != nil {
		return err
	}
	if persistent == 0 {
		_, text, err := v.describe(lv.DomainXMLInactive | lv.DomainXMLSecure)
		if err != nil {
			return err
		}
		if _, err := v.DomainDefineXML(text); err != nil {
			return err
		}
	}
	_, err = book.AdmitAnd(v.ref, func(r *record) error {
		if r.UUID != v.UUID {
			*r = record{Entry: r.Entry, identity: v.identity, Activated: true}
		}
		return nil
	})
	return err
}

// stays records that a failed migration left the VM running on this node.
func (v *vm) stays() error {
	_, err := book.AdmitAnd(v.ref, func(r *record) error { r.Sent = false; return nil })
	return err
}
