package systemd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
)

// status reads the unit, and keeps the result for telemetry and process tracking.
func (d *Driver) status(ctx context.Context, r record) (unit, error) {
	u, err := d.systemd.status(ctx, r.Unit)
	if err != nil {
		return nil, err
	}
	last := d.lastStatus(r.Resource)
	d.latest.Store(r.Resource, u)
	if u["MainPID"] != last["MainPID"] {
		d.watch.Announce(r.Resource)
	}
	return u, nil
}

func (d *Driver) lastStatus(id forestall.ResourceID) unit {
	stored, _ := d.latest.Load(id)
	u, _ := stored.(unit)
	return u
}

// busTimeout leaves a part of a status check's second for the probes.
const busTimeout = 700 * time.Millisecond

// statusOrLast is like status. If systemd or D-Bus is slow or restarting, it returns the previous
// status for as long as the same main process runs.
func (d *Driver) statusOrLast(ctx context.Context, r record) (unit, error) {
	last := d.lastStatus(r.Resource)
	if !last.active() {
		return d.status(ctx, r)
	}
	ctx, cancel := context.WithTimeout(ctx, busTimeout)
	defer cancel()
	u, err := d.status(ctx, r)
	if err != nil && last.stillRuns() {
		return last, nil
	}
	return u, err
}

// stillRuns reports whether the unit was active, and its main process is still in its cgroup.
func (u unit) stillRuns() bool {
	all, _ := processesOf(u.text("ControlGroup")) // a partial list is enough
	return u.active() && slices.ContainsFunc(all, func(p procset.Proc) bool { return p.PID == int(property[uint32](u, "MainPID")) })
}

// Monitor implements drivers.Driver. A unit that systemd is starting, stopping or
// restarting is in an unknown state.
func (d *Driver) Monitor(ctx context.Context, ref drivers.Ref) (forestall.Observed, error) {
	r, o, err := stateFile.Observe(ref)
	if err != nil {
		return o, err
	}
	if r.Unit == "" {
		if last := d.lastStatus(ref.Resource); last.stillRuns() {
			return o, fmt.Errorf("%s is running, but its state file is missing from %s; check the agent's data directory", last.text("Id"), ref.Dir)
		}
		o.Running, o.ReadyWhy = "no", "not adopted yet"
		return o, nil
	}
	u, err := d.statusOrLast(ctx, r)
	if err != nil {
		return o, err
	}
	all, err := processesOf(u.text("ControlGroup"))
	switch o.PIDs = len(all); {
	case err != nil:
		return o, err
	case u.active():
		o.Running = "yes"
	case u.stopped() && len(all) == 0:
		o.Running = "no"
	}
	if err := d.readiness(ctx, ref, r, u); err != nil {
		o.ReadyWhy = err.Error()
	}
	o.Ready = o.ReadyWhy == ""
	o.Starting = d.starting(ref.Resource, u, o.Ready)
	if ref.Spec.WriterPolicy == forestall.Single {
		o.Data = &forestall.DataState{}
		if u.active() {
			o.Data.Role = forestall.RoleWriter
		}
		c, err := d.checkFence(ctx, ref.Dir, r, u)
		if err = cmp.Or(err, c.checkStopsWithLease()); err != nil {
			o.Data.Unfenceable = err.Error()
		}
	}
	d.servers.Observe(ctx, d.instance(ref, r), &o)
	return o, nil
}

func (d *Driver) readiness(ctx context.Context, ref drivers.Ref, r record, u unit) error {
	switch {
	case r.Warm && r.Gated && !u.active():
		return errors.Join(u.startable(), r.checkGate(u))
	case r.Warm && r.Gated:
		return fmt.Errorf("%s is running although it is the standby of a single writer", r.Unit)
	case r.Warm && !u.active():
		return u.startable()
	case !u.active():
		return errors.New(u.String())
	case u.text("FreezerState") == "frozen":
		return fmt.Errorf("%s is frozen; run systemctl thaw", r.Unit)
	}
	return d.ready.Recent(ctx, ref, r.Address(ref.Host))
}

func (d *Driver) processes(ref drivers.Ref) ([]procset.Proc, error) {
	if u := d.lastStatus(ref.Resource); u != nil {
		return processesOf(u.text("ControlGroup"))
	}
	r, err := stateFile.Read(owned.PlaceOf(ref.Dir))
	if err != nil {
		return nil, err
	}
	return processesOf(r.Cgroup)
}

// Processes implements drivers.Driver.
func (d *Driver) Processes(ref drivers.Ref) (pids []int) {
	all, err := d.processes(ref)
	if err != nil {
		return nil // Monitor reports the problem
	}
	for _, p := range all {
		pids = append(pids, p.PID)
	}
	return pids
}

// Gone implements drivers.Driver.
func (d *Driver) Gone(ctx context.Context, ref drivers.Ref) <-chan struct{} {
	return d.watch.Gone(ctx, ref.Resource, func() (procset.Proc, []procset.Proc, error) {
		all, err := d.processes(ref)
		if u := d.lastStatus(ref.Resource); len(all) == 0 && u.active() {
			d.settle(ctx, u.text("Id"))
		}
		return procset.Proc{}, all, err
	})
}

// settle briefly waits for systemd to notice that a unit's processes have exited, so that
// the next status check reports it.
func (d *Driver) settle(ctx context.Context, name string) {
	ctx, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	for {
		if u, err := d.systemd.status(ctx, name); err != nil || u.stopped() || owned.Sleep(ctx, pollInterval) != nil {
			return
		}
	}
}

// starting reports whether a unit has been restarted on request, and has not been ready since. A unit of
// Type=simple is active during that time. A restart after a crash gets no time.
func (d *Driver) starting(id forestall.ResourceID, u unit, ready bool) bool {
	run := property[uint64](u, "InactiveExitTimestampMonotonic")
	if ready {
		d.readyRuns.Store(id, run)
		return false
	}
	last, known := d.readyRuns.Load(id)
	crashed := property[uint32](u, "NRestarts") > 0 || u.text("Result") != "success"
	return !crashed && (!u.idle() || u.active() && known && last != run)
}
