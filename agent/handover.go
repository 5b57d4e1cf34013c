package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/guardian"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/datadir"
	"github.com/forestall/forestall/agent/internal/guardianproc"
	"github.com/forestall/forestall/agent/internal/identity"
	"github.com/forestall/forestall/agent/internal/peers"
	"github.com/forestall/forestall/agent/internal/uplink"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// An agent that is asked to stop hands its leases to a lease holder process
// (docs/adr/0301). The agent writes its Config to the holder's standard input
// and waits for one byte on the holder's standard output. It then stops renewing
// and writes the state of its leases.

const (
	// holderStartTimeout bounds the wait for the lease holder to become ready.
	holderStartTimeout = 10 * time.Second
	// holderOverlap is how long a new agent must have run before the lease holder
	// exits, so that an agent that fails during startup does not end the leases.
	holderOverlap = 10 * time.Second
)

// renewLeases runs the keeper. The returned function stops it, and must be called
// after the last task has ended. For a planned stop, that function first starts a
// lease holder, so that renewals are not interrupted.
func (a *Agent) renewLeases(ctx context.Context, leases *lease.Keeper, guard Guardian) (stop func()) {
	renewing, cancel := context.WithCancel(context.WithoutCancel(ctx))
	done := make(chan error, 1)
	go func() { done <- leases.Run(renewing) }()
	return func() {
		var holder io.WriteCloser
		var err error
		if ctx.Err() != nil && a.cfg.RestartGrace > 0 && len(a.parts.LeaseHolder) > 0 && mayHoldLeases(renewing, guard) {
			holder, err = a.startHolder()
		}
		cancel()
		err = errors.Join(err, <-done)
		if holder != nil {
			err = errors.Join(err, json.NewEncoder(holder).Encode(leases.Export()), holder.Close())
		}
		switch {
		case err != nil:
			a.log.Error("cannot hand over the leases; writers on this node will be stopped unless the agent is back before their leases expire", "err", err)
		case holder != nil:
			a.log.Info("leases handed over; writers on this node keep running if the agent is back in time", "restart_grace", a.cfg.RestartGrace.String())
		}
	}
}

// mayHoldLeases returns false only if the guardian reports that it holds no lease.
func mayHoldLeases(ctx context.Context, guard Guardian) bool {
	held, err := guard.Leases(ctx)
	return err != nil || len(held) > 0
}

// startHolder starts a lease holder, waits until it is ready, and returns its
// standard input.
func (a *Agent) startHolder() (_ io.WriteCloser, err error) {
	log, err := guardianproc.OpenLog(a.home.Path("guardian"))
	cmd := exec.Command(a.parts.LeaseHolder[0], a.parts.LeaseHolder[1:]...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err == nil { // a failing disk must not prevent the handover
		defer log.Close()
		cmd.Stderr = log
	}
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start the lease holder: %w", err)
	}
	defer out.Close()
	defer time.AfterFunc(holderStartTimeout, func() { out.Close() }).Stop()
	if err = json.NewEncoder(in).Encode(a.cfg); err == nil {
		_, err = out.Read(make([]byte, 1))
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("the lease holder did not become ready (see guardian/guardian.log): %w", err), cmd.Process.Kill(), cmd.Wait())
	}
	return in, nil
}

// TakeOverLeases is the main function of the process named by Parts.LeaseHolder.
// It receives the configuration and the leases of a stopping agent from in, and
// then behaves like HoldLeases. Until another agent starts, it also applies
// on_control_loss.
func TakeOverLeases(ctx context.Context, in io.Reader, out io.Writer, parts func(Config) Parts) error {
	var cfg Config
	from := json.NewDecoder(in)
	if err := from.Decode(&cfg); err != nil {
		return fmt.Errorf("read the agent's configuration: %w", err)
	}
	return holdLeases(ctx, cfg, parts(cfg), func(leases *lease.Keeper, starts *startWatch) error {
		if _, err := out.Write([]byte{'\n'}); err != nil {
			return err
		}
		var states map[forestall.GroupID]lease.State
		if err := from.Decode(&states); err != nil {
			return fmt.Errorf("read the agent's leases: %w", err)
		}
		leases.Import(states, starts.seen)
		return nil
	})
}

// HoldLeases renews this node's leases while its agent is restarted. It can run
// next to an agent that is too old to hand over its leases. It returns when a new
// agent has taken over, when no lease is left, or when ctx ends. It returns an
// error if cfg.RestartGrace passes first.
func HoldLeases(ctx context.Context, cfg Config, parts Parts) error {
	return holdLeases(ctx, cfg, parts, func(leases *lease.Keeper, _ *startWatch) error {
		leases.Import(nil, func() bool { return true })
		return nil
	})
}

func holdLeases(ctx context.Context, cfg Config, parts Parts, prepare func(*lease.Keeper, *startWatch) error) error {
	log, flush := guardian.NonBlocking(parts.Log)
	defer flush()
	a := &Agent{cfg: cfg, parts: parts, log: log, home: datadir.At(cfg.DataDir)}
	starts, err := watchStarts(a.home.Path("lock"))
	if err != nil {
		return err
	}
	defer starts.close()
	if a.keeper, err = tlsx.Load(a.home.Path("tls"), a.log); err != nil {
		return err
	}
	if a.assignments, err = assignment.Open(a.home); err != nil {
		a.log.Warn("cannot read the last assignment; using only the configured servers", "err", err)
	}
	guard, keep, err := parts.Guardian(a.home.Path("guardian"))
	if err != nil {
		return err
	}
	servers := uplink.NewServers(a.servers, a.dial)
	defer servers.Close()
	renews, others := a.newLeaseClient(servers), peers.NewClient(a.peerConfig())
	defer others.Close()
	leases := lease.New(guard, renews.Renew, others, a.log, nil)
	if err := prepare(leases, starts); err != nil {
		return err
	}
	a.log.Info("renewing leases until a new agent has started", "restart_grace", cfg.RestartGrace.String())
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var group errgroup.Group
	group.Go(func() error { return leases.Run(ctx) })
	if keep != nil {
		group.Go(func() error { return keep(ctx) })
	}
	err = a.awaitAgent(ctx, guard, starts)
	cancel()
	if failed := group.Wait(); !errors.Is(failed, context.Canceled) {
		err = errors.Join(err, failed)
	}
	return err
}

// awaitAgent returns when the lease holder should exit.
func (a *Agent) awaitAgent(ctx context.Context, guard Guardian, starts *startWatch) error {
	expired := time.After(a.cfg.RestartGrace.D())
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-expired:
			if starts.uptime() > 0 {
				return nil
			}
			return fmt.Errorf("no agent started within restart_grace (%s); without an agent, writers on this node are stopped when their leases expire", a.cfg.RestartGrace)
		case <-time.After(time.Second):
		}
		if starts.uptime() >= holderOverlap {
			a.log.Info("a new agent is running; lease holder exiting")
			return nil
		}
		if _, err := os.Stat(a.home.Path(identity.File)); errors.Is(err, os.ErrNotExist) || !mayHoldLeases(ctx, guard) {
			a.log.Info("this node holds no lease; lease holder exiting")
			return nil
		}
	}
}

// GuardianProcess returns a Parts.Guardian that runs the guardian as a separate
// process, which outlives the agent. A running guardian is reused. argv returns the
// command line for a given state directory and socket.
func GuardianProcess(log *slog.Logger, argv func(dir, socket string) []string) func(dir string) (Guardian, func(context.Context) error, error) {
	return func(dir string) (Guardian, func(context.Context) error, error) {
		client, keep, err := guardianproc.Connect(dir, argv, log)
		if err != nil {
			return nil, nil, err
		}
		return client, keep, nil
	}
}
