package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"

	"github.com/forestall/forestall/agent"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/external"
	"github.com/forestall/forestall/drivers/libvirt"
	"github.com/forestall/forestall/drivers/mysql"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/drivers/postgres"
	"github.com/forestall/forestall/drivers/process"
	"github.com/forestall/forestall/drivers/redis"
	"github.com/forestall/forestall/drivers/systemd"
	"github.com/forestall/forestall/internal/net/netallow"
	"github.com/forestall/forestall/probes/http"
)

// driverEntry is the agent's side of one driver. The agent and the guardian share it.
type driverEntry struct {
	new func(agent.Config, *slog.Logger) drivers.Driver
	// owns reports whether a resource directory has this driver's state file.
	owns func(dir string) bool
	// locate reads the resource's directory before any fence, and returns a Killer for its
	// processes. killer is the fallback if locate has not succeeded, and must not access a disk.
	// Both are nil for a driver whose processes the guardian does not kill.
	locate func(dir string, id forestall.ResourceID, cgroup string) (owned.Killer, error)
	killer func(dir string, id forestall.ResourceID, cgroup string) owned.Killer
	// stop kills the resource without the agent's help. It returns nil only after
	// it has seen that no process is left.
	stop func(ctx context.Context, dir string, id forestall.ResourceID, cgroup string) error
}

// driverTable has the implementation of each driver that package forestall declares.
var driverTable = []driverEntry{
	{
		new:    func(_ agent.Config, log *slog.Logger) drivers.Driver { return postgres.New(postgres.Config{Log: log}) },
		owns:   postgres.Owns,
		locate: func(dir string, _ forestall.ResourceID, _ string) (owned.Killer, error) { return postgres.Locate(dir) },
		killer: func(dir string, _ forestall.ResourceID, _ string) owned.Killer { return postgres.DefaultKiller(dir) },
		stop: func(ctx context.Context, dir string, _ forestall.ResourceID, _ string) error {
			return postgres.Stop(ctx, dir)
		},
	},
	{
		new:    func(_ agent.Config, log *slog.Logger) drivers.Driver { return mysql.New(mysql.Config{Log: log}) },
		owns:   mysql.Owns,
		locate: func(dir string, _ forestall.ResourceID, _ string) (owned.Killer, error) { return mysql.Locate(dir) },
		killer: func(dir string, _ forestall.ResourceID, _ string) owned.Killer { return mysql.DefaultKiller(dir) },
		stop: func(ctx context.Context, dir string, _ forestall.ResourceID, _ string) error {
			return mysql.Stop(ctx, dir)
		},
	},
	{
		new:    func(_ agent.Config, log *slog.Logger) drivers.Driver { return redis.New(redis.Config{Log: log}) },
		owns:   redis.Owns,
		locate: func(dir string, _ forestall.ResourceID, _ string) (owned.Killer, error) { return redis.Locate(dir) },
		killer: func(dir string, _ forestall.ResourceID, _ string) owned.Killer { return redis.DefaultKiller(dir) },
		stop: func(ctx context.Context, dir string, _ forestall.ResourceID, _ string) error {
			return redis.Stop(ctx, dir)
		},
	},
	{
		new: func(cfg agent.Config, log *slog.Logger) drivers.Driver {
			return process.New(process.Config{
				Helper: []string{"/proc/self/exe", "exec-with-limits"}, // the running binary, even after an upgrade
				Relay:  []string{"/proc/self/exe", "container-relay"},
				Cgroup: cfg.Cgroup, Check: checkOwnInstance, Probes: allProbes(), Log: log,
				CheckGuardian: func() error { return checkGuardian(cfg.Cgroup) },
				Engine:        cfg.ContainerEngine, DataDir: cfg.DataDir,
			})
		},
		owns:   process.Owns,
		locate: process.Locate,
		killer: process.DefaultKiller,
		stop:   process.Stop,
	},
	{
		new:    func(agent.Config, *slog.Logger) drivers.Driver { return systemd.New(allProbes()) },
		owns:   systemd.Owns,
		locate: func(dir string, _ forestall.ResourceID, _ string) (owned.Killer, error) { return systemd.Locate(dir) },
		killer: func(dir string, _ forestall.ResourceID, _ string) owned.Killer { return systemd.DefaultKiller(dir) },
		stop: func(ctx context.Context, dir string, _ forestall.ResourceID, _ string) error {
			return systemd.Stop(ctx, dir)
		},
	},
	{
		new:  func(agent.Config, *slog.Logger) drivers.Driver { return external.New(allProbes()) },
		owns: external.Owns,
		// Forestall may not stop external resources. The driver is not Fenceable, so servers never
		// treat an expired lease as proof that the resource has stopped.
		stop: func(context.Context, string, forestall.ResourceID, string) error { return nil },
	},
	{
		new:  func(cfg agent.Config, _ *slog.Logger) drivers.Driver { return &libvirt.Driver{Allow: cfg} },
		owns: libvirt.Owns,
		stop: func(_ context.Context, dir string, id forestall.ResourceID, _ string) error {
			if libvirt.Owns(dir) {
				return fmt.Errorf("%s is a VM, which the guardian cannot stop", id)
			}
			return nil
		},
	},
}

// checkOwnInstance sends a request to a process that this agent started. allow.connect does
// not apply, because a refusal would make a healthy instance look unready.
func checkOwnInstance(ctx context.Context, address string, c forestall.HTTPCheck) (string, error) {
	return http.Check(netallow.With(ctx, netallow.Policy{}), address, c)
}

func newDrivers(cfg agent.Config, log *slog.Logger) map[string]drivers.Driver {
	all := map[string]drivers.Driver{}
	for _, e := range driverTable {
		d := e.new(cfg, log)
		all[d.Describe().Name] = d
	}
	return all
}

// locateResource returns a Killer for the resource in dir, or nil if dir is unreadable.
func locateResource(dir string, id forestall.ResourceID, cgroup string) owned.Killer {
	for _, e := range driverTable {
		if !e.owns(dir) {
			continue
		}
		if e.locate == nil {
			return owned.KillAll()
		}
		if killer, err := e.locate(dir, id, cgroup); err == nil {
			return killer
		}
	}
	return nil
}

// defaultKiller kills the processes that any driver recognizes without reading dir.
func defaultKiller(dir string, id forestall.ResourceID, cgroup string) owned.Killer {
	killers := []owned.Killer{owned.PlaceOf(dir).KillMarked()}
	for _, e := range driverTable {
		if e.killer != nil {
			killers = append(killers, e.killer(dir, id, cgroup))
		}
	}
	return owned.KillAll(killers...)
}

// stopResource is the guardian's way to fence a resource. If no driver owns dir,
// every driver kills the processes that it recognizes, but that is no proof: the
// resource may belong to a driver that this binary lacks. Only a resource that was
// removed or never created, and so has no directory, counts as stopped.
func stopResource(ctx context.Context, dir string, id forestall.ResourceID, cgroup string) error {
	for _, e := range driverTable {
		if e.owns(dir) {
			return e.stop(ctx, dir, id, cgroup)
		}
	}
	var errs []error
	for _, e := range driverTable {
		errs = append(errs, e.stop(ctx, dir, id, cgroup))
	}
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		errs = append(errs, fmt.Errorf("cannot confirm that %s has stopped: no driver owns %s; stop the resource manually, then move the directory away", id, dir))
	}
	return errors.Join(errs...)
}
