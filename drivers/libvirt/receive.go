package libvirt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	lv "github.com/digitalocean/go-libvirt"
	"libvirt.org/go/libvirtxml"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/dispose"
	"github.com/forestall/forestall/internal/disposal"
	"github.com/forestall/forestall/internal/host/virt"
)

// Receive implements drivers.Migrator.
func (d *Driver) Receive(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	return d.task(ctx, ref, "receive", func(v *vm, ctx context.Context) (string, error) {
		def, dom, err := parseDefinition(ref.VM.Definition)
		if err != nil {
			return "", err
		}
		next, err := v.planArrival(def, dom)
		if err == nil && ref.VM.Guest != "" { // a VM whose host is lost starts even without an uplink
			err = d.checkPaths(ctx, v).blocker
		}
		if err == nil && ref.VM.Guest == "" { // refuse before the VM's host, which knows the current disks, is powered off
			_, err = next.currentDefinition(ctx, def.XML, false)
			err = cmp.Or(err, next.checkVerifiable(dom))
		}
		if err == nil {
			if uncertified := v.renewCertificates(ctx); ref.VM.Guest != "" { // a VM whose host is lost needs none
				err = uncertified
			}
		}
		if err != nil {
			return "", err
		}
		for _, path := range next.Copies {
			_, _ = v.Volume(path) // refreshes the pool: libvirt does not create a volume that is still listed
		}
		// Remove any old definition, so that a persistent domain on this node proves that the
		// migration finished.
		if err := next.discardDefinition(ctx, true); err != nil {
			return "", err
		}
		v.notes = next.notes
		_ = os.Remove(ownRecord(v.ref)) // of an earlier stay
		if lost := next.lostInRestart(dom); lost != nil {
			v.note("in a restart, %s", strings.ReplaceAll(lost.Error(), "\n", "; "))
		}
		return "its networks, disks and memory are available", v.save(func(r *record) { *r = next.record })
	})
}

// planArrival checks that this node can run the VM, and returns it with its new record. It
// changes nothing.
func (v *vm) planArrival(def definition, dom *libvirtxml.Domain) (*vm, error) {
	next := *v
	next.record = record{Entry: v.Entry, identity: def.identity, Activated: true, Incoming: def.XML}
	if other, err := v.DomainLookupByName(dom.Name); err == nil && other.UUID != lv.UUID(def.UUID) {
		return nil, fmt.Errorf("another domain on this node is named %s; rename or undefine it", dom.Name)
	}
	s, err := next.state()
	if err != nil || s != undefined && s != shutOff && s != migrated {
		return nil, cmp.Or(err, fmt.Errorf("domain %s is already %s on this node; check with virsh which copy is in use", def.Name, s))
	}
	if next.Copies, err = v.checkStorage(def, dom); err == nil {
		_, _, err = next.planRestore(dom)
	}
	return &next, errors.Join(v.CheckHost(dom), err, v.checkDevices(dom), v.checkMemory(dom))
}

// checkStorage checks, before a migration, that shared disks exist on this node and that
// copying local disks would overwrite no file. It returns the paths of the disks to be copied.
func (v *vm) checkStorage(def definition, d *libvirtxml.Domain) (copies []string, err error) {
	disks, err := v.writableDisks(d)
	if err != nil {
		return nil, err
	}
	for _, disk := range disks {
		there, err := v.exists(disk.path)
		partial := v.UUID == def.UUID && v.Incoming != "" && slices.Contains(v.Copies, disk.path)
		switch shared := v.spec.Storage == forestall.StorageShared; {
		case err != nil:
			return nil, err
		case shared && !there:
			return nil, fmt.Errorf("disk %s does not exist on this node; mount the shared storage, or use libvirt.storage: local", disk.path)
		case shared:
			continue
		case there && !partial:
			return nil, fmt.Errorf("disk %s already exists on this node and is not overwritten; move it away, or use libvirt.storage: shared if it is the same disk", disk.path)
		}
		if _, err := v.StoragePoolLookupByTargetPath(filepath.Dir(disk.path)); err != nil {
			return nil, fmt.Errorf("cannot copy disk %s: %w; create a storage pool for that directory on this node", disk.path, err)
		}
		copies = append(copies, disk.path)
	}
	return copies, nil
}

// Settle implements drivers.Migrator. It waits for a libvirt daemon that is restarting.
func (d *Driver) Settle(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	def, _, err := parseDefinition(ref.VM.Definition)
	if err != nil {
		return drivers.Result{}, ref.Wrap("settle", err)
	}
	switch {
	case ref.Source != "":
		res, err := checkHost(ctx, ref, def.identity, uptime())
		return res, ref.Wrap("settle", err)
	case ref.VM.Node == "":
		res, err := findCopy(ctx, ref, def.identity)
		return res, ref.Wrap("settle", err)
	}
	var s state
	var stayed bool
	err = poll(ctx, ref, func() error {
		v, err := connect(ctx, ref, record{identity: def.identity})
		if err != nil {
			return err
		}
		defer v.Close()
		destination := ref.Node == ref.VM.Node
		switch s, err = v.settle(destination); {
		case err != nil:
			return err
		case destination && s != undefined:
			return v.takeOver()
		case !destination && (s == running || v.suspendedAndNotSent(s)):
			stayed = true
			v.attachSnapshots(ctx, v.Conn)
			return v.clearSent()
		}
		return nil
	})
	presence := map[state]forestall.Presence{running: forestall.VMRunning, undefined: forestall.VMAbsent}[s]
	if stayed {
		presence = forestall.VMRunning
	}
	return drivers.Result{Presence: cmp.Or(presence, forestall.VMHalted), Message: "the domain is " + string(s)}, ref.Wrap("settle", err)
}

// settle returns the domain's state, or an error while a migration can still change it.
func (v *vm) settle(destination bool) (state, error) {
	s, err := v.state()
	if err != nil || s != running && s != paused {
		return s, err
	}
	if destination {
		// libvirt makes an incoming domain persistent before it lets it run.
		if persistent, err := v.DomainIsPersistent(v.domain()); err != nil || persistent != 0 || s == running {
			return s, err
		}
		return s, cmp.Or(v.Destroy(v.domain()), errors.New("discarding the incomplete copy"))
	}
	kind, stats, err := v.DomainGetJobStats(v.domain(), 0)
	if err != nil {
		return s, err
	}
	if kind != int32(lv.DomainJobNone) && virt.Numbers(stats)["operation"] == float64(lv.DomainJobOperationStrMigrationOut) {
		return s, cmp.Or(v.DomainAbortJob(v.domain()), errors.New("aborting the migration"))
	}
	return v.state()
}

// Vacate implements drivers.Migrator. Of local disks, it deletes those that Forestall
// created and copied, and renames the others, so that the VM can return.
func (d *Driver) Vacate(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	def, dom, err := parseDefinition(ref.VM.Definition)
	if err != nil {
		return drivers.Result{}, ref.Wrap("vacate", err)
	}
	notes := []string{"nothing of the domain runs here"}
	vacate := func(v *vm) error {
		if v.UUID != def.UUID {
			return nil // the state of an earlier resource with this ID
		}
		if s, err := v.state(); err != nil || s == running {
			return cmp.Or(err, error(permanent{fmt.Errorf("domain %s is running on this node: %w", v.Name, forestall.ErrRefused)}))
		}
		if err := v.Destroy(v.domain()); err != nil {
			return err
		}
		v.saveStateNow(ctx)
		v.forwardSnapshots(ctx)
		err := v.discardDefinition(ctx, false)
		if notes = append(notes, v.notes...); err != nil || v.shared() {
			return err
		}
		disks, err := v.writableDisks(dom)
		copied := disposal.Permitted(disposal.Evidence{Contained: v.Sent || v.Incoming != ""}) // an operator's migration may not have copied the disks
		for _, disk := range disks {
			created := slices.Contains(v.Volumes, disk.path) || slices.Contains(v.Copies, disk.path)
			if created && copied {
				err = errors.Join(err, v.DeleteVolumes(disk.path))
			} else if kept := setAside(disk.path); kept != "" {
				notes = append(notes, "the outdated disk is kept as "+kept)
				if !copied && kept != disk.path {
					err = errors.Join(err, dispose.Register(ref, kept, "the VM has left this node, and Forestall did not copy this disk"))
				}
			}
		}
		return err
	}
	err = poll(ctx, ref, func() error { return leave(ctx, ref, vacate) })
	return drivers.Result{Message: strings.Join(notes, "; ")}, ref.Wrap("vacate", err)
}

// setAside renames a disk image with a .migrated suffix if possible. It returns the image's
// resulting path, or "" if the image does not exist.
func setAside(path string) string {
	info, err := os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return ""
	}
	aside := path + time.Now().UTC().Format(".migrated-20060102T150405Z")
	if err != nil || !info.Mode().IsRegular() || os.Rename(path, aside) != nil {
		return path
	}
	return aside
}
