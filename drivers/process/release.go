package process

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/engine"
	"github.com/forestall/forestall/drivers/internal/standalone"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/file/durable"
	"github.com/forestall/forestall/internal/host/procset"
	"github.com/forestall/forestall/internal/spec/specref"
)

// environmentFile holds the environment of a released instance, including that of process.env_file.
// A released standby's is empty.
const environmentFile = "released.env"

// released reports whether dir belongs to an instance that was released.
func released(dir string) bool {
	p := owned.PlaceOf(dir)
	_, err := os.Stat(p.At(environmentFile))
	return err == nil && stateFile.CheckUnused(p) != nil
}

// Release implements drivers.Releaser. systemd supervises an active instance from now on. A standby gets no
// unit, because only Forestall could keep it from serving. A frozen one is stopped.
func (d *Driver) Release(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	if !Owns(ref.Dir) {
		return drivers.Result{Message: "the instance is already unmanaged"}, nil
	}
	r, err := change(ctx, ref, func(*record) error { return nil })
	if err != nil {
		return drivers.Result{}, ref.Wrap("release", err)
	}
	p, res := owned.PlaceOf(ref.Dir), drivers.Result{Address: r.Address(ref.Host)}
	if ref.Role != forestall.RoleWriter && ref.Role != forestall.RoleServing && (ref.Role != "" || !r.Serving) {
		if !r.SyncedAt.IsZero() || r.Serving && ref.Spec.WriterPolicy == forestall.Single { // frozen, or a replaced writer
			err = d.stop(ctx, ref, r)
		}
		if err == nil {
			err = standalone.WriteEnvironment(p.At(environmentFile), nil)
		}
		res.Message = fmt.Sprintf("standby at %s, data in %s; it has no unit, and does not start at boot", res.Address, p.Data())
	} else if ref.Spec.Process.Image != "" {
		res.Message, err = d.handOverContainer(ctx, ref, r)
	} else {
		res.Message, err = d.handOver(ctx, ref, r)
	}
	if err != nil {
		return res, ref.Wrap("release", err)
	}
	d.probeRuns.Delete(ref.Dir)
	d.servers.Forget(ref)
	d.engine.Unwatch(r.Container.ID)
	removeGroup(d.group(ref.Resource))
	return res, ref.Wrap("release", cmp.Or(engine.SlotOf(ref.Dir).Remove(), stateFile.Remove(p, p.At(lockFile))))
}

func (d *Driver) handOver(ctx context.Context, ref drivers.Ref, r record) (string, error) {
	spec, p := ref.Spec.Process, owned.PlaceOf(ref.Dir)
	args, env, account, err := invocation(ref, r.Port)
	if err == nil {
		args[0], err = exec.LookPath(args[0])
	}
	if err == nil {
		env = slices.DeleteFunc(env, func(pair string) bool { return pair == p.Marker() || pair == "FORESTALL_TASK="+string(ref.Task) })
		err = standalone.WriteEnvironment(p.At(environmentFile), env)
	}
	if err == nil && ref.LetGo != nil {
		err = ref.LetGo(ctx)
	}
	if err != nil {
		return "", err
	}
	service := standalone.Service{
		Ref: ref, Role: standalone.Active, Address: r.Address(ref.Host), Data: p.Data(),
		Members: func() ([]procset.Proc, error) { return r.members(ref.Dir, d.group(ref.Resource)) },
		Command: args, Account: account, EnvironmentFile: p.At(environmentFile), StopTimeout: spec.StopGrace.D(),
	}
	if r.alive() {
		service.Main, _ = procset.Look(r.PID)
	}
	if n := spec.Limits.Memory; n > 0 {
		service.Settings = append(service.Settings, fmt.Sprintf("MemoryMax=%d", int64(n)))
	}
	if n := spec.Limits.OpenFiles; n > 0 {
		service.Settings = append(service.Settings, fmt.Sprintf("LimitNOFILE=%d", n))
	}
	return install(ctx, service)
}

// handOverContainer installs a unit that waits for the running container, and then runs others like it.
func (d *Driver) handOverContainer(ctx context.Context, ref drivers.Ref, r record) (string, error) {
	p, name := owned.PlaceOf(ref.Dir), cmp.Or(r.Container.Name, engine.Name(string(ref.Resource), "unit"))
	image, err := d.ensureImage(ctx, ref)
	if err == nil && !r.alive() {
		err = d.prepareData(ctx, ref, image)
	}
	if err != nil {
		return "", err
	}
	inner, _ := innerPort(ref.Spec, image, r.Port) // ensureImage has checked it
	pullable, _ := imageOf(ref.Spec.Process)
	if _, fromRegistry := image.Pin(pullable); fromRegistry { // the unit pulls it again after a prune
		image.ID = pullable.String()
	}
	ports, err := publishedPorts(ctx, ref, r.Port, inner)
	if err != nil {
		return "", err
	}
	env, args, err := containerOptions(ref, image.ID, r.Port, inner, ports)
	if err == nil {
		err = durable.WriteFile(p.At(environmentFile), []byte(strings.Join(env, "\n")+"\n"), 0o600)
	}
	if err == nil && ref.LetGo != nil {
		err = ref.LetGo(ctx)
	}
	program, engineErr := d.engine.CommandLine()
	if err = cmp.Or(err, engineErr); err != nil {
		return "", err
	}
	// All containers have the same name, so the engine never runs two.
	script := fmt.Sprintf(`%[1]s wait "$0"; %[1]s rm --volumes "$0"; exec %[1]s run --rm --name "$0" "$@"`, standalone.ShellWords(program...))
	message, err := install(ctx, standalone.Service{
		Ref: ref, Role: standalone.Active, Address: r.Address(ref.Host), Data: p.Data(), StopTimeout: ref.Spec.Process.StopGrace.D() + cleanUpWithin,
		Command:  slices.Concat([]string{"/bin/sh", "-c", script, name, "--env-file", p.At(environmentFile)}, args),
		Settings: []string{"ExecStop=-" + standalone.CommandLine(append(program, "stop", name)...)}, Attaches: r.alive(),
	})
	if len(ports) > 0 && ref.Spec.Process.Container.Publish == forestall.PublishRelay {
		message += "; the unit's next container is published by the engine, which bypasses this host's firewall"
	}
	return message, err
}

// install hands a service to systemd, together with its process.serve request.
func install(ctx context.Context, service standalone.Service) (string, error) {
	ref, spec, note := service.Ref, service.Ref.Spec.Process, ""
	if spec.Serve != nil {
		if line, err := serveCommand(ref, service.Address); err == nil && standalone.Obstacle(ref.Dir) == "" {
			service.Settings = append(service.Settings, "ExecStartPost=-"+line, "TimeoutStartSec=infinity")
		} else {
			note = fmt.Sprintf("; after each start, you must send it %s %s", cmp.Or(spec.Serve.Method, http.MethodGet), specref.WithoutQuery(spec.Serve.Path))
		}
	}
	message, err := standalone.HandOver(ctx, service)
	return message + note, err
}

// serveCommand returns a command that repeats the process.serve request until it succeeds.
func serveCommand(ref drivers.Ref, address string) (string, error) {
	curl, err := exec.LookPath("curl")
	if ref.Spec.ProxyProtocol() != "" {
		err = errors.ErrUnsupported
	}
	c := ref.Spec.Process.Serve
	const retry = `until "$@"; do kill -0 "$MAINPID" || exit; sleep 1; done`
	return standalone.CommandLine("/bin/sh", "-c", retry, "serve", curl, "--fail", "--silent", "--globoff", "--noproxy", "*", "--max-time", "30", "--output", "/dev/null",
		"--request", cmp.Or(c.Method, http.MethodGet), "http://"+address+c.Path), err
}
