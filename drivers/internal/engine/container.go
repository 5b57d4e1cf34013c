package engine

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
)

// The labels of an instance's container.
const (
	dirLabel   = "forestall.dir"
	tokenLabel = "forestall.start"
)

// gateTarget is where a container mounts its gate.
const gateTarget = "/dev/.forestall"

const (
	// createWithin allows for storage drivers that copy the whole image.
	createWithin = 2 * time.Minute
	// drainWithin is how long the engine has to deliver the last output of a container.
	drainWithin = 2 * time.Second
)

// Container is the part of a container's description that Docker and Podman share.
type Container struct {
	ID, Name, Image string
	State           struct {
		Pid, ExitCode      int
		Running, OOMKilled bool
	}
	Config struct {
		Image, User, WorkingDir string
		Entrypoint              any // Podman 4 reports a string
		Labels                  map[string]string
		Env, Cmd                []string
	}
	HostConfig struct {
		NetworkMode string
		Privileged  bool
		Memory      int64
		CapAdd      []string
		Devices     []struct{}
	}
	Mounts          []Mount
	NetworkSettings struct {
		Ports    map[string][]struct{ HostPort string }
		Networks map[string]struct{ IPAddress string }
	}
}

// IP returns the container's address on the engine's network, or "" if it has none.
func (c Container) IP() (ip string) {
	for _, network := range c.NetworkSettings.Networks {
		ip = max(ip, network.IPAddress)
	}
	return ip
}

// Mount is a volume or a bind mount of a container.
type Mount struct {
	Name, Source, Destination string // only a volume has a name
	RW                        bool
}

// Managed reports whether an agent has created c. Labels do not suffice, because a committed image inherits them.
func (c Container) Managed() bool {
	gate := SlotOf(c.Config.Labels[dirLabel]).gate(c.Config.Labels[tokenLabel])
	return slices.ContainsFunc(c.Mounts, func(m Mount) bool { return m.Source == gate })
}

// Name returns the name of the container for one start of a resource.
func Name(resource, token string) string {
	return fmt.Sprintf("forestall-%s-%.6s", strings.ReplaceAll(resource, "+", "-"), strings.ToLower(token))
}

// List describes the containers that ps lists with these options.
func (e *Engine) List(ctx context.Context, options ...string) ([]Container, error) {
	for attempt := 1; ; attempt++ {
		ids, err := e.run(ctx, queryWithin, "", append([]string{"ps", "--quiet", "--no-trunc"}, options...)...)
		if err != nil {
			return nil, err
		}
		all, err := inspect[Container](ctx, e, "container", strings.Fields(ids)...)
		if err == nil || attempt == 3 { // one may have been removed meanwhile
			return all, err
		}
	}
}

// Launch describes one start of an instance.
type Launch struct {
	Dir, Name, Token string
	// Env holds NAME=VALUE lines. They are not arguments, which every user could see.
	Env []string
	// Args holds the options of create, the image and its arguments.
	Args []string
}

// Start creates and starts a container through the open gate of its instance, and then closes the gate,
// so that nothing can restart the container. The process is zero if the container has already exited.
func (e *Engine) Start(ctx context.Context, l Launch) (c Container, first procset.Proc, err error) {
	slot := SlotOf(l.Dir)
	defer func() { err = errors.Join(err, slot.Close()) }()
	if err := e.markUsed(); err != nil {
		return c, first, err
	}
	id, err := e.run(ctx, createWithin, strings.Join(l.Env, "\n"), slices.Concat([]string{
		"create", "--name", l.Name, "--restart=no", "--env-file", "/dev/stdin",
		"--label", dirLabel + "=" + owned.PlaceOf(l.Dir).String(), "--label", tokenLabel + "=" + l.Token,
		"--mount", "type=bind,source=" + slot.gate(l.Token) + ",target=" + gateTarget + ",readonly",
	}, l.Args)...)
	if err != nil {
		return c, first, err
	}
	if id = id[strings.LastIndexByte(id, '\n')+1:]; len(id) != 64 {
		return c, first, fmt.Errorf("the container engine has returned %q instead of a container's ID", id)
	}
	if err := slot.setID(id); err != nil {
		return c, first, err
	}
	c.ID = id
	if _, err := e.run(ctx, createWithin, "", "start", id); err != nil {
		return c, first, err
	}
	found, err := inspect[Container](ctx, e, "container", id)
	if err != nil {
		return c, first, err
	}
	c = found[0]
	p, exists := procset.Look(c.State.Pid)
	if exists && p.InContainer(id) {
		return c, p, nil
	} else if exists && p.Alive() && c.State.Running {
		// A process that is exiting leaves its cgroup first.
		brief, cancel := context.WithTimeout(ctx, drainWithin)
		defer cancel()
		if p.Ended(brief) != nil {
			_, _ = e.run(ctx, queryWithin, "", "rm", "--force", "--volumes", id) // otherwise the janitor removes it
			return c, first, errors.New("the container has no cgroup of its own on this host, so it could not be stopped reliably; use a local engine with cgroups enabled")
		}
	}
	return c, first, nil
}

// watch is the observation of one running container.
type watch struct {
	cancel context.CancelFunc
	done   chan struct{}
}

// Watch copies a container's output to the log files of p until its first process has exited. It then
// passes the exit status to exited, and has the container removed. Further calls have no effect.
func (e *Engine) Watch(id string, first procset.Proc, p owned.Place, exited func(how string)) {
	if _, watched := e.watched.Load(id); watched {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	w := &watch{cancel, make(chan struct{})}
	if _, watched := e.watched.LoadOrStore(id, w); watched {
		cancel()
		return
	}
	following, stopFollowing := context.WithCancel(ctx)
	go func() {
		if first.PID == 0 || first.Ended(ctx) == nil {
			time.AfterFunc(drainWithin, stopFollowing)
		}
	}()
	go func() {
		defer cancel()
		defer stopFollowing()
		e.follow(following, id, p)
		for first.Alive() && ctx.Err() == nil { // the daemon has restarted
			_ = owned.Sleep(ctx, time.Second)
			e.follow(following, id, p)
		}
		if how := e.exitStatus(ctx, id); how != "" {
			exited(how)
		}
		e.watched.Delete(id)
		close(w.done)
		e.Tidy()
	}()
}

// follow appends the output that is newer than the log files, until the container or the connection ends.
func (e *Engine) follow(ctx context.Context, id string, p owned.Place) {
	var files [2]*os.File
	var since time.Time
	for i, name := range []string{"stdout", "stderr"} {
		f, err := p.OpenLog(name)
		if err != nil {
			return
		}
		defer f.Close()
		if info, err := f.Stat(); err == nil && info.ModTime().After(since) {
			since = info.ModTime()
		}
		files[i] = f
	}
	if _, err := e.run(ctx, queryWithin, "", "container", "inspect", id); err != nil {
		return // the client's error would be taken for the container's output
	}
	if cmd, err := e.command(ctx, "logs", "--follow", "--since", since.UTC().Format(time.RFC3339Nano), id); err == nil {
		cmd.Stdout, cmd.Stderr, cmd.SysProcAttr.Pdeathsig = files[0], files[1], syscall.SIGKILL
		_ = cmd.Run() // the caller repeats it while the container runs
	}
}

func (e *Engine) exitStatus(ctx context.Context, id string) string {
	for range 20 { // the engine learns of the exit a little later
		switch found, err := inspect[Container](ctx, e, "container", id); {
		case err != nil:
			return ""
		case found[0].State.OOMKilled:
			return "killed for lack of memory"
		case !found[0].State.Running:
			return fmt.Sprintf("exited with status %d", found[0].State.ExitCode)
		}
		_ = owned.Sleep(ctx, 50*time.Millisecond)
	}
	return ""
}

// Await waits a few seconds at most until the output and exit status of a container that has exited are stored.
func (e *Engine) Await(ctx context.Context, id string) {
	if w, ok := e.watched.Load(id); ok {
		select {
		case <-w.(*watch).done:
		case <-time.After(2 * drainWithin):
		case <-ctx.Done():
		}
	}
}

// Unwatch stops copying the output of a container that keeps running.
func (e *Engine) Unwatch(id string) {
	if w, ok := e.watched.Load(id); ok {
		w.(*watch).cancel()
	}
}
