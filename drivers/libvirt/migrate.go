package libvirt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	lv "github.com/digitalocean/go-libvirt"
	"libvirt.org/go/libvirtxml"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/host/virt"
)

const (
	// finishWithin is the timeout of the calls that end a migration. They run even after the
	// task is canceled.
	finishWithin = 20 * time.Second
	// stallAfter is how long a migration may transfer nothing.
	stallAfter = 30 * time.Second
	// impatientStallAfter replaces it once the copy has begun. After an outage of the link, TCP's back-off can stall
	// a connection for a minute, while a new one works.
	impatientStallAfter = 5 * time.Second
	// maxPasses is how often memory is copied before the migration counts as not converging.
	// With auto-converge, QEMU reaches its strongest throttle in about 20.
	maxPasses = 50
)

// Migrate implements drivers.Migrator. It drives the phases of libvirt's migration protocol
// itself. libvirt's peer-to-peer mode resumes the source if the destination's last response
// is lost, although the VM may already run there.
func (d *Driver) Migrate(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	limit := ref.Spec.Libvirt.Migration.Resolved().Timeout
	ctx, cancel := context.WithTimeoutCause(ctx, limit.D(), fmt.Errorf("it did not finish within %s; raise libvirt.migration.timeout or bandwidth", limit.Short()))
	defer cancel()
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	calls, endCalls := context.WithCancel(context.WithoutCancel(ctx))
	defer endCalls()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(finishWithin, endCalls) })()

	var paused time.Duration
	res, err := d.task(calls, ref, "migrate", func(v *vm, _ context.Context) (string, error) {
		if err := v.checkNoJob(); err != nil {
			return "", err
		}
		m, err := v.planMigration()
		if err == nil {
			err = v.renewCertificates(ctx)
		}
		if err != nil {
			return "", err
		}
		m.stalled = time.AfterFunc(stallAfter, func() { abort(errors.New("the transfer has stalled; check the network and libvirtd on both nodes")) })
		defer m.stalled.Stop()
		if err := m.connectPeer(calls); err != nil {
			return "", err
		}
		defer m.peer.Close()
		if err := v.save(func(r *record) { r.Sent = true }); err != nil {
			return "", err
		}
		v.saveStateNow(ctx)
		if err := v.detachSnapshots(ctx); err != nil { // after a failure, Settle attaches them again
			return "", err
		}
		if err := m.run(ctx, abort); err != nil {
			if !m.finishing {
				_ = v.clearSent() // otherwise, the leader also asks the destination
			}
			return "", cmp.Or(context.Cause(ctx), err)
		}
		summary, pause := m.summary()
		paused = pause
		v.attachSnapshots(calls, m.peer)
		m.announce(calls)
		return summary, nil
	})
	res.Paused = paused
	return res, err
}

// migration is one attempt to move a VM from this node.
type migration struct {
	*vm
	uri     string
	peer    *virt.Conn
	flags   lv.DomainMigrateFlags
	params  []lv.TypedParam
	stalled *time.Timer

	live      *libvirtxml.Domain
	copied    []disk
	snapshots int32
	finishing bool // the destination was told to take over
}

func (m *migration) set(name, value string) {
	m.params = append(m.params, lv.TypedParam{Field: name, Value: *lv.NewTypedParamValueString(value)})
}

func (v *vm) planMigration() (*migration, error) {
	if err := v.checkMigratable(); err != nil {
		return nil, err
	}
	_, stored, storedErr := parseDefinition(v.ref.VM.Definition)
	live, _, liveErr := v.describe(0)
	if err := cmp.Or(storedErr, liveErr); err != nil {
		return nil, err
	}
	checked, storedErr := v.writableDisks(stored)
	disks, liveErr := v.writableDisks(live)
	if err := cmp.Or(storedErr, liveErr); err != nil || !slices.Equal(checked, disks) {
		return nil, cmp.Or(err, errors.New("the running domain's disks differ from its persistent definition; make them the same with virsh attach-disk or detach-disk"))
	}
	spec := v.spec.Migration
	copying := v.spec.Storage == forestall.StorageLocal && len(disks) > 0
	m := &migration{vm: v, live: live, flags: lv.MigrateLive | lv.MigratePersistDest | lv.MigrateUndefineSource | lv.MigrateAbortOnError}
	for flag, on := range map[lv.DomainMigrateFlags]bool{lv.MigrateNonSharedDisk: copying, lv.MigrateUnsafe: spec.Unsafe, lv.MigrateAutoConverge: spec.AutoConverge, lv.MigrateTLS: spec.Encrypts()} {
		if on {
			m.flags |= flag
		}
	}
	var err error
	if m.snapshots, err = v.DomainSnapshotNum(v.domain(), 0); err != nil {
		return nil, err
	}
	if copying && m.snapshots > 0 {
		return nil, fmt.Errorf("domain %s has snapshots, which a copy of its local disks would lose; delete them with virsh snapshot-delete, or use shared storage", v.Name)
	}
	if copying {
		m.copied = disks
		for _, disk := range disks {
			m.set("migrate_disks", disk.target)
		}
	}
	if spec.Bandwidth > 0 {
		m.params = append(m.params, lv.TypedParam{Field: "bandwidth", Value: *lv.NewTypedParamValueUllong(uint64(spec.Bandwidth >> 20))})
	}
	m.set("migrate_uri", "tcp://"+uriHost(v.ref.VM.Host))
	if spec.TLSDestination != "" {
		name, err := forestall.Variables{"host": v.ref.VM.Host, "node": string(v.ref.VM.Node)}.Expand(spec.TLSDestination)
		if err != nil {
			return nil, fmt.Errorf("libvirt.migration.tls_destination: %w", err)
		}
		m.set("tls.destination", name)
	}
	m.uri, err = peerURI(spec, v.ref.VM.Node, v.ref.VM.Host)
	return m, err
}

// connectPeer connects to the destination's libvirtd, and checks that it can provide the guest's CPU.
func (m *migration) connectPeer(ctx context.Context) (err error) {
	if m.peer, err = virt.Dial(ctx, m.uri); err != nil {
		return fmt.Errorf("libvirt.migration.uri: %w", err)
	}
	if !virt.PassesCPUThrough(m.live) {
		if err = m.CheckLiveCPU(m.live, m.peer); err != nil {
			m.peer.Close()
		}
	}
	return err
}

const unsafeRemedy = "use cache='none' on storage that libvirt recognizes as shared, or see libvirt.migration.unsafe"

func (m *migration) begin(flags lv.DomainMigrateFlags) (cookie []byte, xml string, err error) {
	cookie, xml, err = m.DomainMigrateBegin3Params(m.domain(), m.params, uint32(flags))
	switch {
	case virt.Is(err, lv.ErrMigrateUnsafe):
		err = fmt.Errorf("%w; %s", err, unsafeRemedy)
	case virt.Is(err, lv.ErrOperationInvalid), virt.Is(err, lv.ErrOperationUnsupported):
		err = fmt.Errorf("%w; remove the cause from domain %s", err, m.Name)
	}
	return cookie, xml, err
}

func (m *migration) run(ctx context.Context, abort context.CancelCauseFunc) error {
	dom, source, destination := m.domain(), m.flags|lv.MigrateChangeProtection, uint32(m.flags&^lv.MigrateAbortOnError)
	if err := m.DomainMigrateSetMaxDowntime(dom, uint64(m.spec.Migration.MaxDowntime.D().Milliseconds()), 0); err != nil {
		return err
	}
	cookie, xml, err := m.begin(source)
	if err != nil {
		return err
	}
	// confirm ends the migration job on the source host. It stops the source VM after a success,
	// or resumes it after a failure. If the call fails, a later Settle or Vacate does the same.
	confirm := func(cookie []byte, failure error) error {
		_ = m.DomainMigrateConfirm3Params(dom, m.params, cookie, uint32(source), cancelled(failure))
		return failure
	}
	// The migration job now prevents a resume.
	if s, _ := m.state(); m.suspended(s) {
		destination |= uint32(lv.MigratePaused)
	}
	m.set("destination_xml", xml)
	cookie, stream, err := m.peer.DomainMigratePrepare3Params(m.params, cookie, destination)
	if err != nil {
		return confirm(nil, fmt.Errorf("the destination rejected the VM: %w", m.explainTLS(err)))
	}
	if len(stream) > 0 { // the returned URI includes the port
		m.params = slices.DeleteFunc(m.params, func(p lv.TypedParam) bool { return p.Field == "migrate_uri" })
		m.set("migrate_uri", stream[0])
	}
	var watching sync.WaitGroup
	defer watching.Wait()
	copied := make(chan struct{})
	watching.Go(func() { m.watch(ctx, abort, copied) })
	cookie, err = m.DomainMigratePerform3Params(dom, nil, m.params, cookie, source)
	close(copied)
	if errors.Is(err, lv.ErrInterrupted) {
		return errors.New("the connection to the source's libvirtd was lost")
	}
	if err != nil {
		return m.explainTLS(err) // libvirt has resumed the source; the destination discards its copy when we disconnect
	}
	if ctx.Err() != nil {
		return confirm(nil, ctx.Err())
	}
	m.set("destination_name", m.Name)
	m.finishing = true
	_, cookie, err = m.peer.DomainMigrateFinish3Params(m.params, cookie, destination, 0)
	if err != nil {
		return fmt.Errorf("the destination did not confirm the handover, so the source stays paused until it is checked: %w", err)
	}
	return confirm(cookie, nil)
}

func cancelled(failure error) int32 {
	if failure != nil {
		return 1
	}
	return 0
}

// watch reports a migration's progress until the transfer ends. It aborts the migration job
// when ctx ends.
func (m *migration) watch(ctx context.Context, abort context.CancelCauseFunc, copied <-chan struct{}) {
	ticks := time.NewTicker(time.Second)
	defer ticks.Stop()
	sent, stallLimit := 0.0, stallAfter
	if m.ref.VM.Impatient {
		stallLimit = impatientStallAfter
	}
	defer m.stalled.Reset(stallAfter) // for the handover
	for {
		select {
		case <-copied:
			return
		case <-ticks.C:
		}
		if !m.peer.IsConnected() {
			abort(errors.New("the connection to the destination's libvirtd was lost"))
		}
		if ctx.Err() != nil {
			_ = m.DomainAbortJob(m.domain()) // repeated until the copy ends
			continue
		}
		_, params, err := m.DomainGetJobStats(m.domain(), 0)
		stats := virt.Numbers(params)
		total, left, pass := stats["data_total"], stats["data_remaining"], stats["memory_iteration"]
		if err != nil || total == 0 {
			continue
		}
		if stats["data_processed"] != sent {
			sent = stats["data_processed"]
			m.stalled.Reset(stallLimit)
		}
		if pass > maxPasses {
			abort(fmt.Errorf("it did not converge in %d passes, because the guest changes memory faster than it is copied; raise libvirt.migration.max_downtime or bandwidth, or set auto_converge", maxPasses))
		}
		percent := min(int(100*(total-left)/total), 99)
		m.ref.Report(percent, fmt.Sprintf("%d %% copied to %s, %.0f MiB left, pass %.0f", percent, m.ref.VM.Node, left/(1<<20), max(pass, 1)))
	}
}

// summary describes the finished migration. paused is 0 only if libvirt does not report it.
func (m *migration) summary() (text string, paused time.Duration) {
	_, params, _ := m.peer.DomainGetJobStats(m.domain(), lv.DomainJobStatsCompleted|lv.DomainJobStatsKeepCompleted)
	stats := virt.Numbers(params)
	if _, known := stats["downtime"]; !known {
		return "the VM runs on " + string(m.ref.VM.Node), 0
	}
	paused = time.Duration(max(1, stats["downtime"])) * time.Millisecond
	return fmt.Sprintf("copied %.0f MiB in %.1f s; the guest was paused for %.0f ms", stats["data_processed"]/(1<<20), stats["time_elapsed"]/1000, stats["downtime"]), paused
}
