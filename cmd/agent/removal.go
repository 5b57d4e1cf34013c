package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/forestall/forestall/agent"
	"github.com/forestall/forestall/agent/guardian"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/systemd"
	"github.com/forestall/forestall/internal/host/procset"
	"github.com/forestall/forestall/internal/install/inventory"
	"github.com/forestall/forestall/internal/install/setup"
)

// The subcommands in this file serve forestall leave and the package's removal script.

// localNode is the agent's configuration with its drivers. cfg is empty on a host without an agent.
type localNode struct {
	cfg     agent.Config
	drivers map[string]drivers.Driver
}

func openLocalNode(flags *flag.FlagSet, args []string) (n localNode, err error) {
	file := flags.String("config", filepath.Join(setup.ConfigDir, "agent.yaml"), "the agent's configuration file")
	if err := flags.Parse(args); err != nil {
		return n, usageError{err}
	}
	if !setup.Exists(*file) {
		return n, nil
	}
	if n.cfg, err = agent.Load(*file); err != nil {
		return n, usageError{err}
	}
	err = confine(&n.cfg)
	n.drivers = newDrivers(n.cfg, slog.New(slog.DiscardHandler))
	return n, err
}

// resources returns the resources that a driver still manages. Forestall does not run external ones.
func (n localNode) resources() []drivers.Ref {
	if n.cfg.DataDir == "" {
		return nil
	}
	all, err := agent.StoredResources(n.cfg)
	if err != nil {
		fmt.Fprintf(os.Stderr, "warning: %v; only running workloads count as active\n", err)
	}
	return slices.DeleteFunc(all, func(ref drivers.Ref) bool {
		return ref.Spec.Capabilities().Unmanaged || !slices.ContainsFunc(driverTable, func(e driverEntry) bool { return e.owns(ref.Dir) })
	})
}

func (n localNode) describe(ctx context.Context, ref drivers.Ref) inventory.Workload {
	w := inventory.Workload{
		Group: string(ref.Group), Resource: string(ref.Resource), Dir: ref.Dir, Assigned: ref.Role != "",
		Active: ref.Role == forestall.RoleWriter || ref.Role == forestall.RoleServing, Single: ref.Spec.WriterPolicy == forestall.Single,
	}
	if d := n.drivers[ref.Spec.Driver]; d != nil {
		o, err := d.Monitor(ctx, ref)
		w.Running = err == nil && o.Running == "yes" || len(d.Processes(ref)) > 0
	}
	return w
}

// checkRemoval implements the check-removal subcommand. It fails if removing the package would stop or
// block a workload. With -json, it only prints the host's inventory.
func checkRemoval(ctx context.Context, args []string, stdout io.Writer) error {
	flags := flag.NewFlagSet("forestall-agent check-removal", flag.ContinueOnError)
	asJSON := flags.Bool("json", false, "print the host's workloads and start gates")
	n, err := openLocalNode(flags, args)
	if err != nil {
		return err
	}
	host := inventory.Host{Node: string(n.cfg.Node), DataDir: n.cfg.DataDir}
	for _, ref := range n.resources() {
		host.Workloads = append(host.Workloads, n.describe(ctx, ref))
	}
	for _, g := range systemd.Gates() {
		host.Gates = append(host.Gates, inventory.Gate{Unit: g.Unit, Group: string(g.Group)})
	}
	if *asJSON {
		return json.NewEncoder(stdout).Encode(host)
	}
	if obstacles := host.Obstacles(); len(obstacles) > 0 {
		return fmt.Errorf(`removal %w, because these would be stopped or could not start again:
  %s
First run one of these commands, then remove the package again:
  forestall leave            moves this host's work to other hosts
  forestall leave --release  hands all groups of the cluster to systemd
  forestall leave --force    hands this host's workloads to systemd, if the cluster no longer exists`, forestall.ErrRefused, strings.Join(obstacles, "\n  "))
	}
	for _, w := range host.Workloads {
		if w.Running {
			fmt.Fprintf(stdout, "warning: standby %s of group %s keeps running unmanaged, and does not start at boot\n", w.Resource, w.Group)
		}
	}
	return nil
}

// releaseAll implements the release-all subcommand, which releases the workloads of a stopped agent without
// the servers. A single writer that is stopped may have been replaced, so it starts only if -start names its group.
func releaseAll(ctx context.Context, args []string, stdout io.Writer) error {
	flags := flag.NewFlagSet("forestall-agent release-all", flag.ContinueOnError)
	start := flags.String("start", "", "comma-separated groups whose stopped primary is started")
	n, err := openLocalNode(flags, args)
	if err != nil {
		return err
	}
	if n.cfg.DataDir != "" {
		lock, err := agent.LockDataDir(n.cfg)
		if err != nil {
			return fmt.Errorf("%w; stop it first", err)
		}
		defer lock.Close()
		if err := cmp.Or(n.endLeases(ctx), n.stopHelpers(ctx)); err != nil {
			return err
		}
	}
	var failed []error
	for _, ref := range n.resources() {
		d, known := n.drivers[ref.Spec.Driver].(drivers.Releaser)
		if !known {
			fmt.Fprintf(stdout, "%s: its spec is not stored on this host, so %s was left as it is\n", ref.Resource, ref.Dir)
			continue
		}
		switch w := n.describe(ctx, ref); {
		case w.Running, w.Active && !w.Single:
		case !slices.Contains(strings.Split(*start, ","), w.Group):
			ref.Role = forestall.RoleStandby
		case !w.Assigned && ref.Spec.Capabilities().FixedMembers: // its state file records no role
			ref.Role = forestall.RoleWriter
		}
		res, err := d.Release(ctx, ref)
		if err != nil {
			failed = append(failed, fmt.Errorf("%w; to leave it as it is, rename %s", err, filepath.Join(ref.Dir, ref.Spec.Driver+".json")))
			continue
		}
		fmt.Fprintf(stdout, "%s: %s\n", ref.Resource, res.Message)
	}
	if len(failed) > 0 {
		return errors.Join(failed...)
	}
	for _, g := range systemd.Gates() {
		message, err := g.Remove(ctx)
		if err != nil {
			return fmt.Errorf("remove the start gate of %s: %w", g.Unit, err)
		}
		fmt.Fprintf(stdout, "%s: %s\n", g.Resource, message)
	}
	return nil
}

func (n localNode) guardianDir() string { return filepath.Join(n.cfg.DataDir, "guardian") }

// withGuardian calls f with the guardian and its leases, if it is running.
func (n localNode) withGuardian(ctx context.Context, f func(*guardian.Client, map[forestall.GroupID]guardian.Held) error) error {
	dir, err := os.Open(n.guardianDir())
	if err != nil {
		return nil
	}
	defer dir.Close()
	c := guardian.Dial(fmt.Sprintf("/proc/self/fd/%d/guardian.sock", dir.Fd()))
	held, err := c.Leases(ctx)
	if err != nil {
		return nil
	}
	return f(c, held)
}

// endLeases makes the guardian leave the writers running, which also disarms its watchdog.
func (n localNode) endLeases(ctx context.Context) error {
	return n.withGuardian(ctx, func(c *guardian.Client, held map[forestall.GroupID]guardian.Held) error {
		promoted, err := c.Glass(ctx)
		for group, p := range promoted {
			err = errors.Join(err, c.Release(ctx, group, p.Resource, p.Epoch))
		}
		for group, h := range held {
			err = errors.Join(err, c.Release(ctx, group, h.Resource, h.Epoch))
		}
		return err
	})
}

// stopGuardians implements the stop-guardians subcommand, which ends the processes that outlive the agent.
// It refuses while the guardian holds a lease, because the writer would then be unfenced.
func stopGuardians(ctx context.Context, args []string) error {
	n, err := openLocalNode(flag.NewFlagSet("forestall-agent stop-guardians", flag.ContinueOnError), args)
	if err != nil || n.cfg.DataDir == "" {
		return err
	}
	if err := n.withGuardian(ctx, func(_ *guardian.Client, held map[forestall.GroupID]guardian.Held) error {
		for group, h := range held {
			return fmt.Errorf("%w: %s is the primary of group %s; run forestall leave first", forestall.ErrRefused, h.Resource, group)
		}
		return nil
	}); err != nil {
		return err
	}
	return n.stopHelpers(ctx)
}

// stopHelpers ends the node's guardians, lease holder and router stand-in. Some of them restart the others.
func (n localNode) stopHelpers(ctx context.Context) error {
	const patience = 10 * time.Second
	isHelper := func(q procset.Proc) bool {
		line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", q.PID)) // empty if it has exited
		args := strings.Split(string(line), "\x00")
		return len(args) > 2 && slices.Contains([]string{"guardian", "guardian-mate", "lease-holder", "router-stand-in"}, args[1]) &&
			slices.Contains(args[2:], n.guardianDir())
	}
	for began := time.Now(); time.Since(began) < patience && ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
		all, err := procset.Find(isHelper)
		if err != nil || len(all) == 0 {
			return err
		}
		for _, q := range all {
			_ = q.Signal(syscall.SIGTERM) // the next scan finds a survivor
		}
	}
	return procset.Kill(ctx, func() ([]procset.Proc, error) { return procset.Find(isHelper) })
}
