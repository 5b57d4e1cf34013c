// Package systemd is the driver for installed systemd services. It adopts a running unit
// without a restart, and keeps a stopped unit as a warm standby. It never creates or
// deletes a unit, and enables or disables one only when it stops managing it.
package systemd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/contain"
	"github.com/forestall/forestall/drivers/internal/ready"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/probes"
)

// record is the state file of an adopted unit.
type record struct {
	owned.Entry
	Unit   string `json:"unit"`
	Cgroup string `json:"cgroup,omitempty"` // as of the last activation, for the guardian
	// Managed is true once the unit has been started, activated or kept as a standby.
	// Before that, a failed adoption must leave it as it was.
	Managed bool `json:"managed,omitempty"`
	Warm    bool `json:"warm,omitempty"`  // the unit is stopped on purpose
	Gated   bool `json:"gated,omitempty"` // see gate.go
	// Sockets lists the gated socket units, which are started with the service.
	Sockets []string `json:"sockets,omitempty"`
}

const stateFile = owned.Book[record, *record]("systemd.json")

// revertTimeout limits the stop of a unit that was started for an adoption that failed.
const revertTimeout = 10 * time.Second

// Owns reports whether dir belongs to a systemd unit.
func Owns(dir string) bool { return stateFile.In(owned.PlaceOf(dir)) }

// Driver implements drivers.Driver for systemd services.
type Driver struct {
	systemd   manager
	ready     ready.Checker
	watch     owned.Watch
	servers   contain.Tracker
	latest    sync.Map // the last unit read, by resource ID
	readyRuns sync.Map // the start time of the unit when it was last ready, likewise
}

// New returns a driver that uses the given probe implementations, by type. It connects
// to systemd when it is first used.
func New(all map[string]probes.Probe) *Driver { return &Driver{ready: ready.Checker{Probes: all}} }

// Describe implements drivers.Driver.
func (*Driver) Describe() drivers.Description {
	return drivers.Description{
		Name: "systemd", Kinds: []forestall.Kind{forestall.Service, forestall.Database}, Tiers: []forestall.Tier{forestall.Warm, forestall.Hot},
		Typical: map[forestall.TaskVerb]time.Duration{forestall.VerbProvision: time.Second, forestall.VerbActivate: 2 * time.Second},
	}
}

// Check implements drivers.Driver.
func (*Driver) Check(spec forestall.GroupSpec) error {
	var f drivers.Faults
	if spec.Systemd == nil {
		f.Add("systemd", "", "list the group's units")
	}
	if os.Geteuid() != 0 && spec.Policy.Autonomy != forestall.Observe {
		f.Add("driver", spec.Driver, "run the agent as root so that it can start and stop units, or set policy.autonomy: observe")
	}
	return f.Err()
}

// admit checks and stores the task's epoch. The first task of a resource binds it to its unit.
func admit(ref drivers.Ref) (record, error) {
	return stateFile.AdmitAnd(ref, func(r *record) error { return r.bind(ref) })
}

// bind takes the unit and port from the spec, unless the record has them.
func (r *record) bind(ref drivers.Ref) error {
	switch i := ref.Spec.MemberIndex(ref.Resource); {
	case r.Unit != "":
	case i < 0:
		return fmt.Errorf("systemd.units does not list %s: %w", ref.Resource, forestall.ErrInvalid)
	default:
		r.Unit, r.Port = ref.Spec.Systemd.Units[i].Service(), ref.Spec.Systemd.Units[i].Port
		r.Portless = r.Port == 0
	}
	return nil
}

// open is like admit, and also checks that the unit can be started and, if necessary, gated.
func (d *Driver) open(ctx context.Context, ref drivers.Ref) (r record, u unit, err error) {
	if r, err = admit(ref); err == nil {
		u, err = d.status(ctx, r)
	}
	if err == nil {
		err = d.checkUsable(ctx, ref, r, u)
	}
	return r, u, err
}

// checkUsable returns an error if the unit cannot be started or gated. It changes nothing.
func (d *Driver) checkUsable(ctx context.Context, ref drivers.Ref, r record, u unit) error {
	err := u.startable()
	if err == nil && needsGate(ref.Spec) {
		err = r.checkGateable(u)
	}
	if err == nil && needsGate(ref.Spec) && !r.Managed {
		var c companions
		c, err = d.systemd.findCompanions(ctx, r, u)
		err = cmp.Or(err, c.checkAdoptable(ref.Dir))
	}
	return err
}

// Provision adopts the unit, or returns it to its standby tier.
func (d *Driver) Provision(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	r, u, err := d.open(ctx, ref)
	result := drivers.Result{Address: r.Address(ref.Host)}
	switch {
	case err != nil:
	case ref.Tier == forestall.Warm:
		result.Message, err = "stopped and ready to start", d.standBy(ctx, ref, &r, u)
	case u.active() && ref.How == forestall.FenceImmediate && !needsGate(ref.Spec) && d.ready.Check(ctx, ref, result.Address) != nil:
		result.Message, err = "restarted, because it did not respond", d.killAndStart(ctx, ref, &r)
	case u.active():
		result.Message, err = "adopted without a restart", d.adopt(ctx, ref, &r, u)
	case ref.Spec.WriterPolicy == forestall.Single || ref.Spec.Policy.Autonomy == forestall.Observe:
		// Do not start the unit: the writer may be running on another node.
		err = fmt.Errorf("%v; start it, or list the node on which it runs: %w", u, forestall.ErrRefused)
	default:
		first := !r.Managed && u.stopped()
		if result.Message, err = "started", d.start(ctx, ref, &r, u); err != nil && first {
			// Stop the unit that was just started, because rolling back the adoption does not stop
			// it.
			cleanUp, cancel := context.WithTimeout(context.WithoutCancel(ctx), revertTimeout)
			defer cancel()
			err = errors.Join(err, d.stop(cleanUp, ref, &r))
		}
	}
	return result, err
}

func (d *Driver) killAndStart(ctx context.Context, ref drivers.Ref, r *record) error {
	if err := d.stop(ctx, ref, r); err != nil {
		return err
	}
	u, err := d.status(ctx, *r)
	if err != nil {
		return err
	}
	return d.start(ctx, ref, r, u)
}

func (d *Driver) adopt(ctx context.Context, ref drivers.Ref, r *record, u unit) error {
	if r.Managed { // an interrupted task may have just started it
		return d.start(ctx, ref, r, u)
	}
	if err := d.ready.Check(ctx, ref, r.Address(ref.Host)); err != nil {
		return fmt.Errorf("%s is running, but %w%s", r.Unit, err, ready.Hint(err))
	}
	if needsGate(ref.Spec) {
		return d.checkContained(ctx, ref, *r)
	}
	return nil
}

// standBy makes the unit a warm standby.
func (d *Driver) standBy(ctx context.Context, ref drivers.Ref, r *record, u unit) error {
	if !r.Managed && !u.stopped() {
		return fmt.Errorf("standby %s is running and may have clients; stop it, or set systemd.standby_tier: hot in a multi-writer group: %w", r.Unit, forestall.ErrRefused)
	}
	if err := d.stop(ctx, ref, r); err != nil {
		return err
	}
	return stateFile.Edit(owned.PlaceOf(ref.Dir), r, func(r *record) { r.Managed, r.Warm = true, true })
}

// start starts the unit if necessary, and waits until it passes its probes.
func (d *Driver) start(ctx context.Context, ref drivers.Ref, r *record, u unit) error {
	place := owned.PlaceOf(ref.Dir)
	if !u.active() {
		if u.stopped() {
			if err := d.servers.Stopped(ctx, d.instance(ref, *r)); err != nil {
				return err
			}
		}
		if err := stateFile.Edit(place, r, func(r *record) { r.Managed = true }); err != nil {
			return err
		}
		if err := d.systemd.startSockets(ctx, *r); err != nil {
			return err
		}
		if u.stopped() {
			d.servers.Starting(ctx, d.instance(ref, *r))
		}
		if err := d.systemd.start(ctx, u); err != nil {
			return fmt.Errorf("start %s: %w", r.Unit, err)
		}
	}
	err := d.awaitReady(ctx, ref, r)
	if err == nil && !u.active() {
		err = d.staysUp(ctx, ref, *r)
	}
	d.servers.Record(context.WithoutCancel(ctx), d.instance(ref, *r))
	if err != nil {
		return fmt.Errorf("%w; journal: %s", err, journalTail(ctx, r.Unit))
	}
	if err := d.systemd.stopAfterHandOver(ctx, r.Unit); err != nil {
		ref.Report(90, fmt.Sprintf("a shutdown may stop %s before its hand-over: %v", r.Unit, err))
	}
	return stateFile.Edit(place, r, func(r *record) { r.Managed, r.Warm = true, false })
}

func (d *Driver) awaitReady(ctx context.Context, ref drivers.Ref, r *record) error {
	began, why := time.Now(), "systemd has not responded"
	ctx, cancel := context.WithTimeout(ctx, ref.Spec.StartLimit())
	defer cancel()
	for pause := pollInterval; ; pause = min(2*pause, 250*time.Millisecond) {
		u, err := d.status(ctx, *r)
		if err == nil {
			err = stateFile.Edit(owned.PlaceOf(ref.Dir), r, func(r *record) { r.Cgroup = cmp.Or(u.text("ControlGroup"), r.Cgroup) })
		}
		switch {
		case ctx.Err() != nil:
			return ready.NotReady(ctx, began, why)
		case err != nil:
			return err
		case u.stopped():
			d.servers.StartFailed(ctx, d.instance(ref, *r))
			return fmt.Errorf("the unit did not start: %v", u)
		case u.active():
			if err = d.ready.Check(ctx, ref, r.Address(ref.Host)); err == nil || errors.Is(err, ready.ErrInconclusive) {
				return nil
			}
		default:
			err = errors.New(u.String())
		}
		if ctx.Err() == nil {
			why = err.Error()
		}
		ref.Report(50, why)
		if owned.Sleep(ctx, pause) != nil {
			return ready.NotReady(ctx, began, why)
		}
	}
}

// staysUp checks that a unit without probes neither stops nor restarts soon after its start.
// It skips a service whose clients are waiting for a takeover or restart.
func (d *Driver) staysUp(ctx context.Context, ref drivers.Ref, r record) error {
	clientsWait := !r.Portless && (r.Warm || ref.Restarting || ref.Spec.WriterPolicy == forestall.Single)
	if len(ref.Spec.Probes) > 0 || clientsWait {
		return nil
	}
	started := d.lastStatus(r.Resource)
	if err := owned.Sleep(ctx, ready.SurvivalTime); err != nil {
		return err
	}
	u, err := d.status(ctx, r)
	if err == nil && (!u.active() || u["NRestarts"] != started["NRestarts"]) {
		err = fmt.Errorf("the unit exited during startup: %v", u)
	}
	return err
}

// stop blocks further starts of the unit, if it has a start gate, and stops all its processes.
func (d *Driver) stop(ctx context.Context, ref drivers.Ref, r *record) error {
	grace := owned.Grace(ctx, time.Hour) // the unit's own TimeoutStopSec applies
	if ref.How == forestall.FenceImmediate {
		grace = 0
	}
	if err := d.setGate(ctx, ref, r, false); err != nil {
		return err
	}
	ref.Report(0, "stopping "+r.Unit)
	defer d.ready.Forget(ref)
	return d.servers.Stop(ctx, d.instance(ref, *r), func() error {
		if r.Gated {
			return d.systemd.stopWithCompanions(ctx, *r, grace)
		}
		return d.systemd.stop(ctx, r.Unit, grace)
	})
}

// Activate implements drivers.Driver.
func (d *Driver) Activate(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	r, u, err := d.open(ctx, ref)
	if err == nil {
		err = d.setGate(ctx, ref, &r, true)
	}
	if err == nil {
		err = d.start(ctx, ref, &r, u)
	}
	return drivers.Result{Address: r.Address(ref.Host), Message: r.Unit + " is running"}, err
}

// Restart implements drivers.Driver.
func (d *Driver) Restart(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	return d.Activate(ctx, ref)
}

// Prepare implements drivers.Preparer. It rejects a switchover whose fence would stop the
// service and then fail on its server or on one of its mounts or sockets.
func (d *Driver) Prepare(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	r, err := admit(ref)
	if err != nil {
		return drivers.Result{}, err
	}
	c, err := d.systemd.companionsOf(ctx, r)
	return drivers.Result{Message: r.Unit + " can be fenced"}, cmp.Or(err, c.checkFenceable(ref.Dir), d.servers.Prepare(ctx, d.instance(ref, r)))
}

// Drain does nothing to the unit. The routers drain its connections.
func (*Driver) Drain(_ context.Context, ref drivers.Ref) (drivers.Result, error) {
	r, err := admit(ref)
	return drivers.Result{Address: r.Address(ref.Host)}, err
}

// Fence implements drivers.Driver.
func (d *Driver) Fence(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	r, err := admit(ref)
	if err == nil {
		err = d.stop(ctx, ref, &r)
	}
	return drivers.Result{Empty: err == nil, Message: r.Unit + " has no processes"}, err
}

// Drill starts a warm standby, probes it and stops it again. The standby of a single
// writer must not start, so only its unit and start gate are checked.
func (d *Driver) Drill(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	r, u, err := d.open(ctx, ref)
	switch {
	case err != nil:
		return drivers.Result{}, err
	case ref.Spec.WriterPolicy == forestall.Single:
		if r.Warm && u.stopped() && r.checkGate(u) == nil { // its mounts and sockets may have changed
			err = d.stop(ctx, ref, &r)
		}
		_, fenceErr := d.checkFence(ctx, ref.Dir, r, u)
		return drivers.Result{Message: "the unit and its start gate are installed; it was not started"}, cmp.Or(err, fenceErr)
	case r.Portless && u.stopped(): // it would take real jobs
		return drivers.Result{Message: "the worker's unit is installed; it was not started"}, nil
	case !u.stopped():
		return drivers.Result{Message: "the running unit passed its probes"}, d.awaitReady(ctx, ref, &r)
	}
	err = d.start(ctx, ref, &r, u)
	if errors.Is(ctx.Err(), context.Canceled) { // the next task may need the unit at once
		return drivers.Result{}, ctx.Err()
	}
	return drivers.Result{Message: "the unit started, passed its probes and stopped"}, errors.Join(err, d.standBy(ctx, ref, &r, u))
}

// Deprovision stops a unit that Forestall has managed, and removes its start gate. A
// unit that the spec no longer lists keeps its state.
func (d *Driver) Deprovision(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	r, _, err := stateFile.Leave(ref)
	_, listed := ref.Spec.Member(forestall.Resource{ID: ref.Resource, Node: ref.Node, Address: r.Address(ref.Host)})
	stops := r.Managed && listed
	if err == nil && stops {
		err = d.stop(ctx, ref, &r)
	}
	if err != nil {
		return drivers.Result{}, err
	}
	standby := stops || r.Warm
	if !standby && r.Gated && ref.Role != forestall.RoleNone { // without its gate, a former writer would start at boot
		u, err := d.systemd.status(ctx, r.Unit)
		if err != nil {
			return drivers.Result{}, err
		}
		standby = !u.active()
	}
	if ref.Role = forestall.RoleNone; standby {
		ref.Role = forestall.RoleStandby
	}
	result, err := d.Release(ctx, ref)
	result.Empty = err == nil && (stops || r.Unit == "")
	return result, err
}

// Reload implements drivers.Reloader. A gate can be opened only under the lease, so a
// writer that gains its first standby needs a restart. Behind an existing gate, it also
// gates the mounts and sockets that are not gated yet.
func (d *Driver) Reload(ctx context.Context, ref drivers.Ref) ([]forestall.PendingChange, error) {
	r, err := stateFile.Read(owned.PlaceOf(ref.Dir))
	if err == nil && r.Gated {
		err = d.gateCompanions(ctx, ref.Dir, &r)
	}
	if _, missing := os.Stat(r.orphanCheck()); err == nil && r.Gated && missing != nil { // an earlier release installed the gate
		err = cmp.Or(r.writeOrphanCheck(), d.systemd.reload(ctx))
	}
	if err != nil || !needsGate(ref.Spec) || !r.Managed || r.checkGate(d.lastStatus(ref.Resource)) == nil {
		return nil, err
	}
	return []forestall.PendingChange{{Field: "systemd.units", Detail: "the start gate that fences " + r.Unit + " is installed at its next restart"}}, nil
}
