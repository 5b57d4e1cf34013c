// Package leave implements "forestall leave", which takes a host out of its cluster.
package leave

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/internal/install/inventory"
	"github.com/forestall/forestall/internal/install/setup"
)

type options struct {
	release, lost, force bool
	start                []string
}

// report is the result. In a table, its lines are printed as they happen.
type report struct {
	env *cli.Env

	Host     string   `json:"host,omitempty"`
	Changed  bool     `json:"changed"`
	Changes  []string `json:"changes,omitempty"`
	Warnings []string `json:"warnings,omitempty"`
}

func (r *report) did(template string, args ...any) {
	line := fmt.Sprintf(template, args...)
	if r.Changed, r.Changes = true, append(r.Changes, line); r.env.Output == "table" {
		fmt.Fprintln(r.env.Out, line)
	}
}

func (r *report) warn(template string, args ...any) {
	line := fmt.Sprintf(template, args...)
	r.Warnings = append(r.Warnings, line)
	fmt.Fprintln(r.env.Err, "warning: "+line)
}

// Command returns the "forestall leave" command.
func Command(env *cli.Env) *cobra.Command {
	var o options
	c := &cobra.Command{
		Use: "leave [HOST]", Short: "Take a host out of the cluster", Args: cobra.MaximumNArgs(1),
		Long: "Run it as root on the host. It moves the host's work away, removes its standbys, node, server and login, stops Forestall's\n" +
			"processes, deletes their keys, and moves their other files aside. It refuses if a workload would stop, and is safe to repeat.\n\n" +
			"With HOST, it only removes that host from the cluster. Use this form for a host that has no login or is lost.",
		Example: "  forestall leave\n  forestall leave --release\n  forestall leave s3 --lost",
	}
	f := c.Flags()
	f.BoolVar(&o.release, "release", false, "first release every group of the cluster, which hands the workloads to systemd")
	f.BoolVar(&o.lost, "lost", false, "with HOST, confirm that the host is permanently lost")
	f.BoolVar(&o.force, "force", false, "hand this host's workloads to systemd without contacting the cluster, which must no longer manage them")
	f.StringSliceVar(&o.start, "start", nil, "with --force, start this host's stopped primary of `GROUP`; no other host may have taken over")
	c.RunE = func(cmd *cobra.Command, args []string) (err error) {
		r := &report{env: env}
		switch {
		case o.force && (o.release || len(args) > 0):
			return cli.Usagef("--force applies only to this host, and does not contact the cluster; omit HOST and --release")
		case o.lost && len(args) == 0:
			return cli.Usagef("--lost needs the name of the lost host: forestall leave HOST --lost")
		case len(o.start) > 0 && !o.force:
			return cli.Usagef("--start needs --force")
		case len(args) > 0:
			r.Host = args[0]
			err = removeOther(cmd.Context(), r, o)
		default:
			err = leave(cmd.Context(), r, o)
		}
		if running, ok := errors.AsType[cli.RunningError](err); ok && running.WatchCommand == "" {
			running.WatchCommand = "repeat this command"
			return running
		} else if err != nil {
			return err
		}
		return env.ShowValue(r, func(w io.Writer) {
			if !r.Changed {
				fmt.Fprintf(w, "unchanged: %s is not in %s cluster\n", hostName(r.Host), map[bool]string{true: "the", false: "a"}[len(args) > 0])
			}
		})
	}
	return c
}

func hostName(name string) string {
	if name == "" {
		return "this host"
	}
	return "host " + name
}

func removeOther(ctx context.Context, r *report, o options) error {
	m, err := connect(ctx, r, r.Host, r.Host)
	if err != nil {
		return err
	}
	defer m.close()
	if m.isLastServer() {
		return cli.WithHint(cli.Refusal(r.Host+" has the cluster's last server"), "run forestall leave on that host")
	}
	if err := m.remove(ctx, o); err != nil || !r.Changed {
		return err
	}
	if o.lost {
		r.warn("if %s returns, run forestall leave --force on it, and stop the standbys that this releases; until then, its databases and gated units do not start", r.Host)
	} else {
		r.did("%s was removed from the cluster; to finish, run forestall leave on it", r.Host)
	}
	return nil
}

// leave takes this host out of its cluster.
func leave(ctx context.Context, r *report, o options) error {
	h, err := inspect(ctx, r.env)
	if err != nil || h.isClean() {
		return err
	}
	r.Host = h.name()
	switch {
	case o.force:
		err = confirmForce(r, h, o.start)
	case !h.isLeaving() && h.isConfigured():
		err = leaveCluster(ctx, r, h, o)
	default:
		err = r.env.Confirm("remove what is left of Forestall's setup on this host")
	}
	if err != nil {
		return err
	}
	if err := h.tearDown(ctx, r, o.start); err != nil {
		return cli.WithHint(err, "remove the cause, then repeat this command")
	}
	return nil
}

func confirmForce(r *report, h *host, start []string) error {
	for _, group := range start {
		if !slices.ContainsFunc(h.Workloads, func(w inventory.Workload) bool { return w.Group == group && (w.Active || !w.Assigned) }) {
			return cli.Usagef("--start %s: this host does not have that group's primary", group)
		}
	}
	if h.isClone() && len(start) == 0 && !slices.ContainsFunc(h.Workloads, func(w inventory.Workload) bool { return w.Single && w.Running }) {
		r.warn("this host lacks the address of %s, so it may be a clone; do not start its copies of that host's workloads", h.name())
		return r.env.Confirm("leave without contacting the cluster")
	}
	for _, w := range h.Workloads {
		switch {
		case !w.Single || w.Assigned && !w.Active:
		case w.Running || slices.Contains(start, w.Group):
			r.warn("%s will run without fencing; if another host takes over, or has done so, there are two writers", w)
		default:
			r.warn("%s is stopped and stays stopped, because another host may have taken over; if none has, add --start %s", w, w.Group)
		}
	}
	if h.server.ID != "" {
		r.warn("if the cluster still exists, it loses this server's vote; run forestall leave %s --lost on another host", h.server.ID)
	}
	return r.env.Confirm("leave without contacting the cluster")
}

// leaveCluster removes this host from the cluster, or checks that it can do without that.
func leaveCluster(ctx context.Context, r *report, h *host, o options) error {
	removed := !h.hasAssignedWork() && h.serverWasRemoved(ctx)
	if h.hasLogin() {
		m, err := connect(ctx, r, h.Node, h.server.ID)
		switch {
		case err == nil:
			defer m.close()
			if ip, err := netip.ParseAddr(m.node.GetAddress()); err == nil && !setup.IsLocal(ip) {
				return cli.WithHint(cli.Refusal(fmt.Sprintf("node %s has the address %s, which this host lacks, so this may be a clone of that host", h.Node, ip)),
					"on a clone, add --force; if this is the host itself, run forestall leave "+h.name()+", then repeat this command")
			}
			return m.remove(ctx, o)
		case !removed && !errors.Is(err, forestall.ErrPermissionDenied) && (h.server.ID != "" || h.hasAssignedWork()):
			return cli.WithHint(err, "start a majority of the servers; if the cluster no longer exists, or has removed this host, run forestall leave --force")
		}
	}
	elsewhere := "forestall leave " + h.name()
	if o.release {
		return cli.WithHint(cli.Refusal("this host has no valid login, so it cannot release groups"), "run forestall leave --release on a server's host")
	}
	if removed {
		return r.env.Confirm("stop Forestall on " + h.name() + ", which was removed from its cluster")
	}
	if h.server.ID != "" || h.hasAssignedWork() {
		has := format.If(h.server.ID != "", "a server, ")
		for _, w := range h.Workloads {
			has += format.If(w.Assigned, w.String()+", ")
		}
		return cli.WithHint(cli.Refusal("this host has no valid login, and the cluster must first remove: "+strings.TrimSuffix(has, ", ")),
			"run "+elsewhere+" on a host with a login, then repeat this command; if the cluster no longer exists, or has removed this host, add --force")
	}
	if err := r.env.Confirm("stop Forestall on " + h.name() + ", including its router"); err != nil {
		return err
	}
	r.warn("this host has no login; if the cluster still lists it, run %s on a host with one", elsewhere)
	return nil
}
