// Package process is the driver for ordinary programs. Each instance is a command that
// runs without a shell in its own session, with its own directory, port and resource
// limits. An instance of process.image is a container instead.
//
// An instance survives a restart of the agent and is never started twice. The driver
// kills only processes that it started, or their descendants, and deletes only
// directories that it created.
package process

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/contain"
	"github.com/forestall/forestall/drivers/internal/dispose"
	"github.com/forestall/forestall/drivers/internal/engine"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
	"github.com/forestall/forestall/internal/net/proxyproto"
	"github.com/forestall/forestall/probes"
)

// Config configures a Driver.
type Config struct {
	// Helper is the command that runs ExecWithLimits. A command based on /proc/self/exe
	// keeps working after the binary is replaced.
	Helper []string
	// Relay is the command that runs the function Relay. Containers need it.
	Relay []string
	// Cgroup is a cgroup v2 directory delegated to the agent. If it is empty, the driver
	// finds an instance's processes through /proc and limits memory with an rlimit.
	Cgroup string
	// CheckGuardian, if set, returns an error if the guardian does not know Cgroup.
	CheckGuardian func() error
	// Engine is the command of Docker or Podman. Default: docker, or else podman, from PATH.
	Engine []string
	// DataDir is a directory above those of all resources. Containers need it.
	DataDir string
	// Check sends one HTTP request on a new connection and describes the response. It is
	// used for the ready, drain and serve requests; see probes/http.Check.
	Check func(ctx context.Context, address string, c forestall.HTTPCheck) (string, error)
	Log   *slog.Logger
	// Probes holds the implementation of each probe type, for readiness and drills.
	// Without one, a plain HTTP probe uses Check and any other is inconclusive.
	Probes map[string]probes.Probe
}

// Driver implements drivers.Driver.
type Driver struct {
	cfg       Config
	engine    *engine.Engine
	watch     owned.Watch
	servers   contain.Tracker
	probeRuns sync.Map // resource directory to *probeRun
}

// New returns a process driver. It starts to remove the containers that ended while there was none.
func New(cfg Config) *Driver {
	d := &Driver{cfg: cfg, engine: &engine.Engine{Command: cfg.Engine, DataDir: cfg.DataDir}}
	d.engine.Tidy()
	return d
}

// Describe implements drivers.Driver.
func (d *Driver) Describe() drivers.Description {
	out := drivers.Description{
		Name:  "process",
		Kinds: []forestall.Kind{forestall.Service, forestall.Database, forestall.Network},
		Tiers: []forestall.Tier{forestall.Cold, forestall.Warm, forestall.Hot},
		Typical: map[forestall.TaskVerb]time.Duration{
			forestall.VerbProvision: 10 * time.Second, forestall.VerbActivate: time.Second, forestall.VerbDrain: time.Second,
			forestall.VerbFence: 5 * time.Second, forestall.VerbRestart: 2 * time.Second, forestall.VerbDrill: 15 * time.Second,
			forestall.VerbDeprovision: 5 * time.Second,
		},
	}
	if d.cfg.Cgroup == "" {
		out.Unfenceable = errNoCgroup.Error()
	}
	return out
}

// Check implements drivers.Driver.
func (d *Driver) Check(spec forestall.GroupSpec) error {
	var faults drivers.Faults
	p := spec.Process
	if p == nil {
		faults.Add("process", "", "add a process section with the command to run")
		return faults.Err()
	}
	vars := forestall.ProcessVariables()
	if p.Image != "" {
		if _, err := d.engine.CommandLine(); err != nil {
			faults.AddMissing("process.image", p.Image, "%v", err)
		}
	} else if len(p.Command) == 0 || p.Command[0] == "" {
		faults.Add("process.command", "", "give the program and its arguments, as a list")
	} else if c := p.Command[0]; strings.Contains(c, "/") && !filepath.IsAbs(c) && !strings.HasPrefix(c, "${") {
		faults.Add("process.command[0]", c, "use an absolute path, or a name that is found in PATH")
	} else if _, err := exec.LookPath(c); err != nil && !strings.Contains(c, "${") {
		faults.AddMissing("process.command[0]", c, "install it on this node, or correct the path (%v)", err)
	}
	for i, a := range p.Command {
		if _, err := vars.Expand(a); err != nil {
			faults.Add(fmt.Sprintf("process.command[%d]", i), a, "%v", err)
		}
	}
	for _, k := range slices.Sorted(maps.Keys(p.Env)) {
		if _, err := vars.Expand(p.Env[k]); err != nil {
			faults.Add("process.env."+k, p.Env[k], "%v", err)
		}
		if k == "" || strings.ContainsAny(k, "=\x00") || strings.HasPrefix(k, "FORESTALL_") {
			faults.Add("process.env."+k, "", "use a name without '=' that does not begin with FORESTALL_")
		}
	}
	_, err := accountOf(p.OSUser)
	if p.Image != "" {
		_, err = containerUser(p.OSUser)
	}
	if err != nil {
		faults.AddMissing("process.os_user", p.OSUser, "use a user that exists on this node, and run the agent as root or as that user (%v)", err)
	}
	if p.Port < 0 || p.Port > 65535 {
		faults.Add("process.port", fmt.Sprint(p.Port), "use a port in [1, 65535], or 0 to have one chosen")
	}
	for field, n := range map[string]int64{"memory": int64(p.Limits.Memory), "disk": int64(p.Limits.Disk), "open_files": int64(p.Limits.OpenFiles)} {
		if n < 0 {
			faults.Add("process.limits."+field, fmt.Sprint(n), "use a positive amount, or leave it out for no limit")
		}
	}
	for field, path := range map[string]string{"log": p.Log, "data_subdir": p.DataSubdir} {
		if path != "" && !filepath.IsLocal(path) {
			faults.Add("process."+field, path, "use a path below ${data}, without ..")
		}
	}
	if p.StopGrace < 0 {
		faults.Add("process.stop_grace", p.StopGrace.String(), "use a positive duration, such as 5s")
	}
	for field, c := range map[string]*forestall.HTTPCheck{"ready": p.Ready, "drain": p.Drain, "serve": p.Serve} {
		if c != nil && !strings.HasPrefix(c.Path, "/") {
			faults.Add("process."+field+".path", c.Path, "begin with /")
		}
	}
	return faults.Err()
}

// Provision implements drivers.Driver. A hot standby is started, with ${source} set,
// and Provision waits for its readiness check and probes. A warm standby
// is then frozen: it uses memory but no CPU, and catches up when activated.
// A cold standby gets only a directory, a port and its image.
func (d *Driver) Provision(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	if released(ref.Dir) {
		return drivers.Result{}, ref.Wrap("provision", stateFile.CheckUnused(owned.PlaceOf(ref.Dir)))
	}
	if ref.Spec.RunsAlone() && ref.Tier != forestall.Cold {
		return drivers.Result{}, ref.Wrap("provision", fmt.Errorf("%w: a %s standby would be a second writer", forestall.ErrRefused, ref.Tier))
	}
	if r, _ := stateFile.Read(owned.PlaceOf(ref.Dir)); ref.Spec.Process.Image != "" && !r.alive() { // a pull does not count as starting
		if _, err := d.ensureImage(ctx, ref); err != nil {
			return drivers.Result{}, ref.Wrap("provision", err)
		}
	}
	if ref.Tier == forestall.Cold {
		r, err := change(ctx, ref, func(r *record) (err error) {
			if !r.alive() {
				err = r.assignPort(ref)
			}
			return err
		})
		return drivers.Result{Address: r.Address(ref.Host), Message: "reserved; it starts when it is activated"}, ref.Wrap("provision", err)
	}
	if r, err := stateFile.Read(owned.PlaceOf(ref.Dir)); err == nil && ref.Tier == forestall.Warm && r.alive() && !r.SyncedAt.IsZero() {
		if err = r.Mine(ref); err == nil {
			err = d.target(ref).freeze(ctx, r) // an earlier freeze may have been interrupted
		}
		return drivers.Result{Address: r.Address(ref.Host), Message: "frozen"}, ref.Wrap("provision", err)
	}
	ctx, cancel := limitStart(ctx, ref, true)
	defer cancel()
	fresh := startsFromNothing(ref)
	r, message, err := d.up(ctx, ref)
	if err == nil {
		err = d.staysUp(ctx, ref, r, daemonizesWithin)
	}
	if err == nil {
		r.Starting = r.Starting || ref.Tier == forestall.Warm // it cannot be probed once it is frozen
		err = d.finishStart(ctx, ref, r)
	}
	if err != nil {
		return drivers.Result{}, ref.Wrap("provision", err)
	}
	if fresh {
		noteStartFiles(ctx, ref)
	}
	if ref.Tier == forestall.Warm {
		if r, err = change(ctx, ref, func(r *record) error { r.SyncedAt = time.Now().UTC(); return nil }); err == nil {
			err = d.target(ref).freeze(ctx, r)
		}
		message += "; frozen"
	}
	return drivers.Result{Address: r.Address(ref.Host), Message: message}, ref.Wrap("provision", err)
}

// up starts or thaws the resource's process and waits until it is ready.
func (d *Driver) up(ctx context.Context, ref drivers.Ref) (record, string, error) {
	began := time.Now()
	r, err := d.start(ctx, ref)
	if err != nil {
		return r, "", err
	}
	if !r.SyncedAt.IsZero() {
		d.target(ref).thaw(r)
		if r, err = change(ctx, ref, func(r *record) error { r.SyncedAt = time.Time{}; return nil }); err != nil {
			return r, "", err
		}
	}
	message, err := d.await(ctx, ref, r, func() (string, error) { return d.checkReady(ctx, ref, r) })
	d.servers.Record(context.WithoutCancel(ctx), d.instance(ref, r))
	if err != nil && ctx.Err() == nil && ref.Spec.Process.Port == 0 && d.checkStopped(ctx, ref, r) == nil {
		// The process exited before it was ready, perhaps because of the chosen port. Let the next
		// attempt choose again; an error here only loses that chance.
		change(ctx, ref, func(r *record) error { r.Port = 0; return nil })
	}
	return r, fmt.Sprintf("pid %d ready after %v: %s", r.PID, time.Since(began).Round(time.Millisecond), message), err
}

// request sends the ready, serve or drain request to an instance.
func (d *Driver) request(ctx context.Context, ref drivers.Ref, r record, c forestall.HTTPCheck) (string, error) {
	address := r.Address(ref.Host)
	return d.cfg.Check(proxyproto.Expect(ctx, address, ref.Spec.ProxyProtocol()), address, c)
}

// checkReady sends the process.ready request once. Without one, it only checks that the port
// accepts a connection. A worker has neither.
func (d *Driver) checkReady(ctx context.Context, ref drivers.Ref, r record) (string, error) {
	if r.Portless {
		return "running as a worker without a port", nil
	}
	if c := ref.Spec.Process.Ready; c != nil {
		message, err := d.request(ctx, ref, r, *c)
		if err != nil {
			err = cmp.Or(r.checkListening(), err)
		}
		return message, err
	}
	if err := r.checkListening(); err != nil {
		return "", err
	}
	dialer := net.Dialer{Timeout: time.Second}
	c, err := dialer.DialContext(ctx, "tcp", r.Address(ref.Host))
	if err == nil {
		err = proxyproto.Send(c, ref.Spec.ProxyProtocol(), proxyproto.Header{})
	}
	if err != nil {
		return "", err
	}
	return "accepts connections (no readiness request is configured)", c.Close()
}

// Activate implements drivers.Driver.
func (d *Driver) Activate(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	return d.serve(ctx, ref, "activate", func(*record) bool { return true })
}

// Restart implements drivers.Driver. If the instance was active, it receives the serve
// request again.
func (d *Driver) Restart(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	if ref.Spec.RunsAlone() && ref.Role == forestall.RoleStandby {
		return drivers.Result{}, ref.Wrap("restart", fmt.Errorf("%w: a running standby would be a second writer", forestall.ErrRefused))
	}
	return d.serve(ctx, ref, "restart", func(r *record) bool { return r.Serving })
}

// serve starts the process and, if the should callback returns true, sends it the
// process.serve request.
func (d *Driver) serve(ctx context.Context, ref drivers.Ref, verb string, should func(*record) bool) (drivers.Result, error) {
	ctx, cancel := limitStart(ctx, ref, ref.Tier == forestall.Cold)
	defer cancel()
	r, message, err := d.up(ctx, ref)
	if err != nil {
		return drivers.Result{Address: r.Address(ref.Host)}, ref.Wrap(verb, err)
	}
	if should(&r) {
		if c := ref.Spec.Process.Serve; c != nil {
			s, err := d.request(ctx, ref, r, *c)
			if err != nil {
				return drivers.Result{Address: r.Address(ref.Host)}, ref.Wrap(verb, fmt.Errorf("process.serve request: %w", err))
			}
			message += "; serving: " + s
		}
		r, err = change(ctx, ref, func(r *record) error { r.Serving, r.StartFilesUntil = true, 0; return nil })
	}
	if err == nil {
		err = d.finishStart(ctx, ref, r)
	}
	return drivers.Result{Address: r.Address(ref.Host), Message: message}, ref.Wrap(verb, err)
}

// Drain implements drivers.Driver.
func (d *Driver) Drain(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	r, err := change(ctx, ref, func(r *record) error { r.Serving = false; return nil })
	out := drivers.Result{Address: r.Address(ref.Host)}
	switch c := ref.Spec.Process.Drain; {
	case err != nil:
	case !r.alive():
		out.Message = "not running: nothing to drain"
	case r.Portless:
		out.Message = "a worker finishes its jobs when it is stopped"
	case c == nil:
		out.Message = "no process.drain request is configured; only the routers drain connections"
	default:
		out.Message, err = d.request(ctx, ref, r, *c)
	}
	return out, ref.Wrap("drain", err)
}

// Fence implements drivers.Driver. It sends SIGTERM, waits for up to
// process.stop_grace, and then sends SIGKILL until no process of the instance is left.
func (d *Driver) Fence(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	if err := stateFile.CheckFence(ref); err != nil && released(ref.Dir) {
		return drivers.Result{}, err
	}
	began, resumes := time.Now(), ref.Restarting && ref.Role != forestall.RoleStandby
	r, err := change(ctx, ref, func(r *record) error { r.Serving = r.Serving && resumes; return nil })
	if err == nil {
		err = d.stop(ctx, ref, r)
	}
	if err != nil {
		return drivers.Result{}, ref.Wrap("fence", err)
	}
	d.watch.Reap(ref.Resource, r.mainProcess())
	return drivers.Result{
		Address: r.Address(ref.Host), Empty: true,
		Message: fmt.Sprintf("all processes stopped after %v%s", time.Since(began).Round(time.Millisecond), d.exitSuffix(ref.Resource)),
	}, nil
}

// grace returns the time between SIGTERM and SIGKILL.
func grace(ctx context.Context, ref drivers.Ref) time.Duration {
	return owned.Grace(ctx, ref.Spec.Process.StopGrace.D())
}

// Drill implements drivers.Driver. It starts a temporary copy in a separate directory
// and on another port. The copy gets its data from ref.Source, from the running
// instance, or from a copy of the data directory. It must become ready and pass the
// group's probes, and is always removed afterwards.
func (d *Driver) Drill(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	r, err := change(ctx, ref, func(*record) error { return nil })
	if err != nil {
		return drivers.Result{}, ref.Wrap("drill", err)
	}
	if ref.Spec.RunsAlone() || ref.Spec.IsWorker() && ref.Spec.Process.Image != "" { // a copy would do real work
		return drivers.Result{Address: r.Address(ref.Host), Message: "the engine can start a container of the image; its program was not run"}, ref.Wrap("drill", d.rehearse(ctx, ref))
	}
	if ref.Spec.IsWorker() || ref.Spec.WritesWheneverRunning() { // a copy would take real jobs, or be a second writer
		return drivers.Result{Address: r.Address(ref.Host), Message: "the program and user exist; it was not started"}, ref.Wrap("drill", d.checkLaunch(ref, 0))
	}
	spec := *ref.Spec.Process
	spec.Port, spec.StopGrace = 0, min(spec.StopGrace, forestall.Duration(4*time.Second)) // it has no clients
	copyRef := drillRef(ref)
	if copyRef.Spec.Process = &spec; spec.Image != "" {
		copyRef.Spec.Metrics.Port = 0 // the instance has published it
	}
	if _, err := d.remove(ctx, copyRef); err != nil { // clean up after an interrupted drill
		return drivers.Result{}, ref.Wrap("drill", err)
	}
	message, err := d.runDrill(ctx, ref, copyRef, r)
	rctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 30*time.Second) // a slow exit on a busy host must not fail the drill
	defer cancel()
	if _, rerr := d.remove(rctx, copyRef); err == nil {
		err = rerr
	}
	return drivers.Result{Address: r.Address(ref.Host), Message: message}, ref.Wrap("drill", err)
}

// drillRef returns the reference to a drill's temporary copy of ref.
func drillRef(ref drivers.Ref) drivers.Ref {
	ref.Dir = string(owned.PlaceOf(ref.Dir).Drill())
	ref.Resource += "+drill" // not a valid resource ID, so it cannot collide
	ref.DiscardData = true   // it has no clients
	return ref
}

func (d *Driver) runDrill(ctx context.Context, ref, copyRef drivers.Ref, own record) (string, error) {
	if p := ref.Spec.Process; p.OSUser != "" && p.Image == "" { // the copy is below this directory
		if err := os.Chmod(ref.Dir, 0o711); err != nil {
			return "", err
		}
	}
	switch data := owned.PlaceOf(ref.Dir).Data(); {
	case ref.Source != "":
	case own.alive() && own.SyncedAt.IsZero():
		copyRef.Source = own.Address(ref.Host)
	default:
		if _, err := change(ctx, copyRef, func(r *record) error { r.OwnData = true; return nil }); err != nil {
			return "", err
		}
		var err error
		if to := owned.PlaceOf(copyRef.Dir).Data(); ref.Spec.Process.Image == "" {
			err = os.CopyFS(to, os.DirFS(data))
		} else if _, err = os.Stat(data); err == nil {
			err = copyTree(ctx, data, to)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return "", fmt.Errorf("copy the data directory: %w", err)
		}
	}
	ctx, cancel := limitStart(ctx, ref, true)
	defer cancel()
	r, message, err := d.up(ctx, copyRef)
	if err != nil {
		return "", err
	}
	report, err := d.drillProbes(ctx, copyRef, r)
	if err != nil {
		return "", err
	}
	return "copy " + message + report, nil
}

// Deprovision implements drivers.Driver. It does not touch a directory that has no
// state file or belongs to another resource.
func (d *Driver) Deprovision(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	if released(ref.Dir) { // the rollback of a Provision that was refused
		return drivers.Result{Empty: true, Message: "the directory belongs to a released instance, and was left unchanged"}, nil
	}
	keptAt, err := d.remove(ctx, ref)
	if err != nil {
		return drivers.Result{}, ref.Wrap("deprovision", err)
	}
	return drivers.Result{Empty: true, Message: "all processes stopped and directory removed" + dispose.Note(keptAt)}, nil
}

// remove stops the resource's processes and disposes of the files that the driver created. It
// deletes the state file last, so an interrupted call can be repeated.
func (d *Driver) remove(ctx context.Context, ref drivers.Ref) (keptAt string, _ error) {
	r, there, err := stateFile.Leave(ref, lockFile)
	if err != nil {
		return "", err
	}
	if err := d.stop(ctx, ref, r); err != nil || !there {
		return "", err
	}
	d.watch.Reap(ref.Resource, r.mainProcess())
	d.removeContainers(ctx, ref)
	p := owned.PlaceOf(ref.Dir)
	paths := []string{string(p.Drill()), p.Log(), p.At(lockFile)}
	if r.OwnData {
		e := dispose.OfTask(ref)
		e.Empty = r.hasOnlyStartFiles(ref)
		if keptAt, err = dispose.Leave(ref, p.Data(), e, dispose.RetiredReason); err != nil {
			return "", err
		}
	}
	if _, err := os.Stat(string(p.Drill())); err == nil {
		if _, err := d.remove(ctx, drillRef(ref)); err != nil {
			return "", err
		}
	}
	d.probeRuns.Delete(ref.Dir)
	d.servers.Forget(ref)
	removeGroup(d.group(ref.Resource))
	return keptAt, cmp.Or(engine.SlotOf(ref.Dir).Remove(), stateFile.Remove(p, paths...))
}

// Monitor implements drivers.Driver. An instance is ready if its readiness check
// passes and the group's probes have passed since it was started.
func (d *Driver) Monitor(ctx context.Context, ref drivers.Ref) (forestall.Observed, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	r, o, err := stateFile.ObserveShared(ref)
	if err != nil {
		return o, ref.Wrap("monitor", err)
	}
	pids, err := d.pids(ref)
	if err != nil {
		return o, ref.Wrap("monitor", err)
	}
	alive := r.alive()
	if alive {
		d.watchContainer(ref, r) // an earlier agent process may have started it
	} else {
		d.watch.Reap(ref.Resource, r.mainProcess())
	}
	o.PIDs, o.Running = len(pids), "yes"
	if o.DataEmpty = isEmptyDir(owned.PlaceOf(ref.Dir).Data()); r.Launched != nil {
		o.StartedFrom = r.Launched.From
	}
	if ref.Spec.WriterPolicy == forestall.Single {
		o.Data = &forestall.DataState{}
		if err := d.checkFenceable(ref, r); err != nil {
			o.Data.Unfenceable = err.Error()
		}
	}
	switch {
	case len(pids) == 0:
		o.Running, o.ReadyWhy = "no", "not running"+d.postMortem(ref, r)
	case !alive:
		o.ReadyWhy = fmt.Sprintf("the main process has exited and left %d running%s", len(pids), d.postMortem(ref, r))
	case !r.SyncedAt.IsZero():
		o.Ready, o.ReadyWhy = true, "frozen; was ready at "+r.SyncedAt.Format(time.RFC3339)
	default:
		message, err := d.checkReady(ctx, ref, r)
		if err == nil {
			var report string
			report, err = d.probesPassed(ctx, ref, r)
			message += report
		}
		if o.Ready, o.ReadyWhy = err == nil, message; err != nil {
			o.ReadyWhy = err.Error()
		}
	}
	d.servers.Observe(ctx, d.instance(ref, r), &o)
	return o, nil
}

// Processes implements drivers.Driver.
func (d *Driver) Processes(ref drivers.Ref) []int {
	pids, err := d.pids(ref)
	if err != nil {
		return nil
	}
	return pids
}

func (d *Driver) pids(ref drivers.Ref) ([]int, error) {
	return d.watch.PIDs(ref.Resource, func() (procset.Proc, []procset.Proc, error) {
		if r, _, err := stateFile.ObserveShared(ref); err == nil && r.alive() {
			if all, _ := procset.FindRecent(r.mainProcess(), r.memberSince(r.Start, ref.Dir, d.group(ref.Resource))); len(all) > 0 {
				return r.mainProcess(), all, nil
			}
		}
		return d.listProcesses(ref) // only a new scan can show that no process is left
	})
}

// Gone implements drivers.Driver.
func (d *Driver) Gone(ctx context.Context, ref drivers.Ref) <-chan struct{} {
	return d.watch.Gone(ctx, ref.Resource, func() (procset.Proc, []procset.Proc, error) { return d.listProcesses(ref) })
}

// listProcesses returns the main process and all processes of the resource.
func (d *Driver) listProcesses(ref drivers.Ref) (first procset.Proc, all []procset.Proc, err error) {
	r, err := stateFile.Read(owned.PlaceOf(ref.Dir))
	if err != nil {
		return first, nil, err
	}
	if r.alive() {
		first = r.mainProcess()
	}
	// The resource had no processes when its main process started, so the scan can skip all
	// older processes.
	all, err = procset.Find(r.memberSince(first.Start, ref.Dir, d.group(ref.Resource)))
	return first, all, err
}

func (d *Driver) target(ref drivers.Ref) target {
	return target{ref.Dir, ref.Resource, d.group(ref.Resource)}
}

func (d *Driver) group(id forestall.ResourceID) string { return groupDir(d.cfg.Cgroup, id) }

// exitSuffix returns the last exit status in parentheses, for appending to a message, or "" if
// it is unknown.
func (d *Driver) exitSuffix(id forestall.ResourceID) string {
	if how := d.watch.Exit(id); how != "" {
		return " (" + how + ")"
	}
	return ""
}
