package libvirt

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	lv "github.com/digitalocean/go-libvirt"
	"github.com/google/uuid"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
	"github.com/forestall/forestall/internal/host/virt"
)

// readWithin is the deadline of a status check or a telemetry reading.
const readWithin = 2 * time.Second

// Monitor reports the domain's state. If libvirt does not respond, or no longer has the
// domain, the state is unknown: the VM may be running here or elsewhere.
func (d *Driver) Monitor(ctx context.Context, ref drivers.Ref) (forestall.Observed, error) {
	rec, o, err := stateFile.Observe(ref)
	if err != nil {
		return o, err
	}
	if rec.UUID == uuid.Nil {
		o.Running, o.ReadyWhy = "no", "this node has no domain for the resource"
		return o, nil
	}
	ctx, cancel := context.WithTimeout(ctx, readWithin)
	defer cancel()
	// A slow libvirtd must not use up the time for the guest's response.
	guest, dialed := vm{record: rec, spec: ref.Spec.Libvirt.Resolved()}, make(chan error, 1)
	go func() { dialed <- guest.dial(ctx) }()
	v, err := connect(ctx, ref, rec)
	o.Address, o.PIDs = v.address(), len(d.Processes(ref))
	if err == nil {
		defer v.Close()
		d.uri.Store(v.spec.URI)
		err = v.observe(&o, dialed)
	}
	if o.Ready = err == nil; err != nil {
		o.ReadyWhy = err.Error()
	}
	o.NoGuests = o.Running == "unknown" && o.PIDs == 0 && noGuests()
	return o, nil
}

// noGuests reports whether this host is known to run no QEMU process. With hidepid, other users' processes are
// invisible, including the first.
func noGuests() bool {
	guests, err := procset.Find(func(p procset.Proc) bool {
		name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", p.PID)) // it may have exited
		return bytes.HasPrefix(name, []byte("qemu-system")) || bytes.HasSuffix(name, []byte("kvm\n"))
	})
	_, hidden := os.ReadFile("/proc/1/comm")
	return err == nil && hidden == nil && len(guests) == 0
}

// observe fills in o, and returns why the VM is not ready. dialed has the result of a connection to
// the guest.
func (v *vm) observe(o *forestall.Observed, dialed <-chan error) error {
	s, err := v.state()
	if err != nil {
		return fmt.Errorf("libvirt does not respond: %w", err)
	}
	v.recordLastSeen(s)
	switch {
	case s == undefined && v.Incoming != "":
		o.Running = "no"
		return fmt.Errorf("domain %s has not been started on this node", v.Name)
	case s == undefined, s == migrated:
		o.VM = forestall.VMInfo{Domain: v.Name} // without a definition, no node starts a second copy
		return v.missing(s)
	case s == shutOff && o.PIDs > 0 && v.shutOffReasonLost():
		return fmt.Errorf("libvirt reports domain %s as shut off, but its QEMU process is running; see the log of libvirtd", v.Name)
	}
	if o.Running = "yes"; s == shutOff || s == crashed {
		o.Running = "no"
	}
	o.Paused = v.pauseCause(s)
	if o.VM, err = v.info(s); err != nil && s != running { // a later check reports the definition
		return err
	}
	switch tier := v.ref.Tier; {
	case s == running:
		_ = os.Remove(notResumedFile(v.ref)) // it rarely exists
		return <-dialed
	case (s == shutOff || s == paused) && (tier == forestall.Cold || tier == forestall.Warm):
		return nil
	}
	return fmt.Errorf("domain %s is %s", v.Name, s)
}

// Processes returns the domain's QEMU process.
func (d *Driver) Processes(ref drivers.Ref) []int {
	pids, _ := d.watch.PIDs(ref.Resource, findQEMU(ref)) // an error is harmless: these PIDs never prove a fence
	return pids
}

// Gone implements drivers.Driver.
func (d *Driver) Gone(ctx context.Context, ref drivers.Ref) <-chan struct{} {
	return d.watch.Gone(ctx, ref.Resource, findQEMU(ref))
}

func findQEMU(ref drivers.Ref) owned.ProcessLister {
	return func() (first procset.Proc, all []procset.Proc, err error) {
		rec, err := stateFile.Read(owned.PlaceOf(ref.Dir))
		if err != nil || rec.UUID == uuid.Nil {
			return first, nil, err
		}
		argument := []byte("\x00-uuid\x00" + rec.UUID.String() + "\x00")
		all, err = procset.Find(func(p procset.Proc) bool {
			line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", p.PID))
			return bytes.Contains(line, argument)
		})
		if len(all) > 0 {
			first = all[0]
		}
		return first, all, err
	}
}

// read runs do with a deadline if the resource's domain is running.
func read(ctx context.Context, ref drivers.Ref, do func(*vm) error) error {
	return withDomain(ctx, ref, readWithin, func(v *vm) error {
		if s, err := v.state(); s != running {
			return err
		}
		return do(v)
	})
}

// withDomain runs do outside a task, if the resource has a domain.
func withDomain(ctx context.Context, ref drivers.Ref, timeout time.Duration, do func(*vm) error) error {
	rec, err := stateFile.Read(owned.PlaceOf(ref.Dir))
	if err != nil || rec.UUID == uuid.Nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	v, err := connect(ctx, ref, rec)
	if err != nil {
		return err
	}
	defer v.Close()
	return do(v)
}

// Reload turns autostart off if it was enabled again, and reports a size that differs
// from the spec. The next boot applies that size. It also completes an interrupted move.
func (d *Driver) Reload(ctx context.Context, ref drivers.Ref) (pending []forestall.PendingChange, err error) {
	err = read(ctx, ref, func(v *vm) error {
		if on, _ := v.DomainGetAutostart(v.domain()); on != 0 && v.Activated {
			if err := v.DomainSetAutostart(v.domain(), 0); err != nil {
				return err
			}
		}
		def, _, err := v.describe(0)
		if err == nil {
			pending = v.resize(def)
		}
		if v.Incoming != "" {
			err = cmp.Or(err, v.arrive(ctx, running))
		}
		v.attachSnapshots(ctx, v.Conn)
		return err
	})
	return pending, err
}

// Sample reports the telemetry of the guest and its hypervisor every second. Meanwhile, it
// keeps the copy of the VM's state current.
func (d *Driver) Sample(ctx context.Context, ref drivers.Ref, report func(drivers.Telemetry)) {
	var saving sync.WaitGroup
	defer saving.Wait()
	saving.Go(func() { d.keepStateSaved(ctx, ref) })
	var s sampler
	for {
		var t drivers.Telemetry
		if err := read(ctx, ref, func(v *vm) error { return s.read(v, &t) }); err != nil {
			t.Missing = map[string]string{"libvirt": err.Error()}
		}
		report(t)
		if owned.Sleep(ctx, time.Second) != nil {
			return
		}
	}
}

// balloonWithin is the number of consecutive telemetry readings without guest memory
// statistics after which they are reported as missing.
const balloonWithin = 120

type sampler struct {
	virt.Sampler
	id            int32 // of the running domain; it changes with each start
	withoutMemory int   // consecutive readings
}

func (s *sampler) read(v *vm, t *drivers.Telemetry) error {
	dom, err := v.DomainLookupByUUID(lv.UUID(v.UUID))
	if err != nil {
		return err
	}
	if dom.ID != s.id && v.DomainSetMemoryStatsPeriod(dom, 1, lv.DomainMemLive) == nil { // otherwise the memory statistics are never updated
		s.id = dom.ID
	}
	samples, err := s.Sample(v.Conn, dom, time.Now())
	if err != nil {
		return err
	}
	if s.withoutMemory++; slices.ContainsFunc(samples, func(x virt.Sample) bool { return x.Series == "guest.memory.used" }) {
		s.withoutMemory = 0
	}
	if s.withoutMemory > balloonWithin && v.spec.GuestNode == "" {
		t.Missing = map[string]string{"guest.memory.used": "the guest reports no memory statistics; add a virtio balloon device and its driver, or set libvirt.guest_node"}
	}
	for _, x := range samples {
		sample := drivers.Sample{Series: x.Series, Value: x.Value, Limit: x.Limit, Unit: x.Unit, Role: x.Role}
		if x.Series == "hypervisor.disk.wait" && v.spec.Storage == forestall.StorageShared {
			sample.Cause = forestall.CausePath // every hypervisor uses the same storage
		}
		t.Samples = append(t.Samples, sample)
	}
	return v.sampleStorage(t)
}

// sampleStorage reports the fullest file system that holds a local disk of the VM. QEMU
// pauses the guest when it is full.
func (v *vm) sampleStorage(t *drivers.Telemetry) error {
	if v.spec.Storage == forestall.StorageShared {
		return nil
	}
	def, _, err := v.describe(0)
	if err != nil {
		return err
	}
	fullest := drivers.Sample{Series: "hypervisor.storage.used", Unit: "bytes", Role: "usage", Cause: forestall.CauseHost}
	for _, d := range def.Devices.Disks {
		var fs syscall.Statfs_t
		if !virt.Writable(d) || d.Source == nil || d.Source.File == nil || syscall.Statfs(d.Source.File.File, &fs) != nil {
			continue
		}
		used, free := float64(fs.Blocks-fs.Bfree)*float64(fs.Bsize), float64(fs.Bavail)*float64(fs.Bsize)
		if fullest.Limit == 0 || free < fullest.Limit-fullest.Value {
			fullest.Value, fullest.Limit = used, used+free
		}
	}
	if fullest.Limit > 0 {
		t.Samples = append(t.Samples, fullest)
	}
	return nil
}
