// Package rollout implements forestall rollout, for canary releases.
package rollout

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/operation"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
	"github.com/forestall/forestall/cmd/forestall/internal/render"
)

// Command returns the "forestall rollout" command.
func Command(env *cli.Env) *cobra.Command {
	return cli.Parent("rollout", "Deploy a new release gradually, with canary analysis", "  forestall rollout start shop --artifact /opt/shop/1.4 --steps 1,5,25,50,100",
		startCommand(env), statusCommand(env),
		changeCommand(env, "pause", "Pause a rollout at its current step", func(ctx context.Context, c *client.Client, id, reason string) error {
			_, err := c.PauseOperation(ctx, &forestallpb.PauseOperationRequest{Id: id, Reason: reason})
			return err
		}),
		changeCommand(env, "promote", "Resume a rollout that is paused, or waiting for approval or a time window", func(ctx context.Context, c *client.Client, id, reason string) error {
			_, err := c.ApproveOperation(ctx, &forestallpb.ApproveOperationRequest{Id: id, Reason: reason})
			return err
		}),
		changeCommand(env, "abort", "Stop a rollout and return all instances to the old release", func(ctx context.Context, c *client.Client, id, reason string) error {
			_, err := c.CancelOperation(ctx, &forestallpb.CancelOperationRequest{Id: id, Reason: reason})
			return err
		}),
		undoCommand(env),
	)
}

func startCommand(env *cli.Env) *cobra.Command {
	var o operation.Options
	var soak, mirror time.Duration
	var steps, approve []int32
	var windows []string
	spec := &forestallpb.RolloutSpec{}
	c := &cobra.Command{Use: "start GROUP", Short: "Start a rollout and follow it; Ctrl-C leaves it running", Args: cobra.ExactArgs(1)}
	c.Example = "  forestall rollout start shop --artifact /opt/shop/1.4 --steps 1,5,25,50,100 --approve 25"
	f := c.Flags()
	f.StringVar(&spec.Artifact, "artifact", "", "release to deploy: an image, or the value of ${artifact} in process.command")
	f.Int32SliceVar(&steps, "steps", []int32{1, 5, 25, 50, 100}, "`PERCENTAGES` of the old instance's traffic to shift at each step, increasing to 100")
	f.DurationVar(&soak, "soak", time.Minute, "minimum duration of each step; an inconclusive step lasts up to twice this, plus one minute")
	f.DurationVar(&mirror, "mirror", 0, "how long to mirror read requests to the new release before the first step; requires listen.protocol http")
	f.Int32SliceVar(&approve, "approve", nil, "`PERCENTAGES` of steps that wait for forestall rollout promote")
	f.StringArrayVar(&windows, "window", nil, "weekly `TIME` window (UTC) in which steps after the first may start, such as 'mon,tue,wed 09:00-16:00'; repeatable; default: always")
	f.StringVar(&spec.Gate, "gate", "", "`URL` that must return a 2xx status before each step after the first; requested from the new release's host")
	f.BoolVar(&spec.Baseline, "baseline", false, "compare with a fresh instance of the old release on another host, which gets equal traffic up to 50 %; needs one more free slot")
	f.StringVar(&o.From, "from", "", "`RESOURCE` that the canary replaces; default: chosen automatically")
	f.StringVar(&o.Environment, "environment", "", "`ENVIRONMENT` of the canary; default: that of the instance it replaces")
	f.StringVar(&o.Reason, "reason", "manual request", "reason to record in the audit log")
	f.BoolVar(&o.DryRun, "dry-run", false, "show the guards without starting anything; exit code 4 if the operation would be refused")
	f.BoolVar(&o.Detach, "detach", false, "return without waiting for completion")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		spec.Steps, spec.Approve, spec.Soak, spec.Windows = steps, approve, durationpb.New(soak), nil
		if mirror != 0 {
			spec.Mirror = durationpb.New(mirror)
		}
		for _, w := range windows {
			spec.Windows = append(spec.Windows, parseWindow(w))
		}
		o.Question = fmt.Sprintf("deploy release %s to group %s", spec.GetArtifact(), args[0])
		return operation.Start(cmd.Context(), env, o, true, &forestallpb.StartOperationRequest{Group: args[0], Kind: string(forestall.Rollout), Rollout: spec})
	}
	return c
}

// parseWindow parses the format of forestall.Window.String. It does not validate; the server does.
func parseWindow(s string) *forestallpb.Window {
	days, times, found := strings.Cut(strings.TrimSpace(s), " ")
	if !found {
		days, times = "", days
	}
	w := &forestallpb.Window{}
	if days != "" {
		w.Days = strings.Split(days, ",")
	}
	w.Start, w.End, _ = strings.Cut(strings.TrimSpace(times), "-")
	return w
}

func undoCommand(env *cli.Env) *cobra.Command {
	var o operation.Options
	c := &cobra.Command{Use: "undo GROUP", Short: "Return all instances to the version from before the latest rollout", Example: "  forestall rollout undo shop --reason 'orders are missing'", Args: cobra.ExactArgs(1)}
	f := c.Flags()
	f.StringVar(&o.To, "to", "", "quarantined `RESOURCE` whose version to return to; default: the previous version")
	f.StringVar(&o.Reason, "reason", "manual request", "reason to record in the audit log")
	f.BoolVar(&o.DryRun, "dry-run", false, "show the guards without starting anything; exit code 4 if the operation would be refused")
	f.BoolVar(&o.Detach, "detach", false, "return without waiting for completion")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		o.Question = "roll back the latest rollout of group " + args[0]
		return operation.Start(cmd.Context(), env, o, true, &forestallpb.StartOperationRequest{Group: args[0], Kind: string(forestall.Rollout), Undo: true})
	}
	return c
}

func statusCommand(env *cli.Env) *cobra.Command {
	var watch bool
	c := &cobra.Command{Use: "status GROUP", Short: "Show a group's latest rollout with its steps and verdicts", Example: "  forestall rollout status shop --watch", Args: cobra.ExactArgs(1)}
	c.Flags().BoolVarP(&watch, "watch", "w", false, "keep running and refresh on every change")
	env.AddConsistencyFlag(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		return env.Watch(cmd.Context(), watch, args[0], func(ctx context.Context, c *client.Client) error {
			id, err := newestRollout(ctx, env, c, args[0])
			if err != nil {
				return err
			}
			r, err := c.GetOperation(ctx, &forestallpb.GetOperationRequest{Id: id, Consistency: env.Consistency})
			if err != nil {
				return err
			}
			g, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: args[0], Consistency: env.Consistency})
			if err != nil {
				return err
			}
			return env.Show(r, func(w io.Writer) { drawRollout(w, r, g.GetGroup()) })
		})
	}
	return c
}

func drawRollout(w io.Writer, r *forestallpb.GetOperationResponse, g *forestallpb.Group) {
	o := r.GetOperation()
	format.Facts(w, "release", o.GetRollout().GetArtifact(), "steps", strings.Trim(fmt.Sprint(o.GetRollout().GetSteps()), "[]")+" % of one instance's traffic", "baseline", baselineStatus(o, g),
		"clients", g.GetDiagnosis().GetClients(), "rollout", g.GetDiagnosis().GetRollout())
	render.Operation(w, o)
	if r.GetWaiting() != "" {
		fmt.Fprintf(w, "waiting: %s\n", r.GetWaiting())
	}
	release := map[string]string{}
	for _, m := range g.GetResources() {
		release[m.GetId()] = strings.TrimSpace(m.GetArtifact() + format.If(g.GetRevisions() != nil, fmt.Sprint(" revision ", m.GetRevision())))
	}
	fmt.Fprintln(w, format.If(o.GetChecks() == nil || r.GetWaiting() != "", "\n")+"traffic")
	var rows [][]string
	for _, e := range g.GetRoute().GetEndpoints() {
		rows = append(rows, append([]string{"  " + e.GetResource(), release[e.GetResource()]}, render.EndpointShare(g, e)...))
	}
	format.Table(w, "", rows)
	switch m, p := release[o.GetSource()], o.GetProgress(); {
	case o.GetState() != string(forestall.Succeeded):
	case p != nil:
		fmt.Fprint(w, "\n", format.If(!p.GetUndo(), "to roll back: forestall rollout undo "+o.GetGroup()+"\n"))
		if image := g.GetSpec().GetProcess().GetImage(); image != "" && p.GetTo().GetArtifact() != p.GetFrom().GetArtifact() {
			fmt.Fprintf(w, "now set process.image: %s in the group spec\n", image)
		} else if artifact := p.GetTo().GetArtifact(); artifact != p.GetFrom().GetArtifact() {
			fmt.Fprintf(w, "now set process.artifact: %s in the group spec\n", artifact)
		}
	case m != "":
		fmt.Fprintf(w, "\nto roll back: forestall rollout undo %s (possible while %s, release %s, is in quarantine)\nnow set process.artifact: %s in the group spec\n", o.GetGroup(), o.GetSource(), m, o.GetRollout().GetArtifact())
	}
}

// baselineStatus describes the instance of the old release with which rollout o compares the new
// one, or returns "" if there is none.
func baselineStatus(o *forestallpb.Operation, g *forestallpb.Group) string {
	for _, m := range g.GetResources() {
		if m.GetId() != o.GetBaseline() {
			continue
		}
		status := fmt.Sprintf("%s of %s on %s, %s", m.GetId(), m.GetArtifact(), m.GetNode(), m.GetHealth())
		switch {
		case m.GetPhase() != string(forestall.Baseline):
			status += ", " + m.GetPhase()
		case m.GetHealth() != string(forestall.Healthy): // its traffic has returned to the old instance
			status += ": " + m.GetReason()
		}
		return status
	}
	return o.GetBaseline() + format.If(o.GetBaseline() != "", " (removed)")
}

// listRollouts returns the rollouts of a group, newest first.
func listRollouts(ctx context.Context, env *cli.Env, c *client.Client, group string) (all []*forestallpb.Operation, err error) {
	err = query.Pages(func(token string) (string, error) {
		r, err := c.ListOperations(ctx, &forestallpb.ListOperationsRequest{Group: group, Consistency: env.Consistency, PageToken: token})
		for _, o := range r.GetOperations() {
			if o.GetKind() == string(forestall.Rollout) {
				all = append(all, o)
			}
		}
		return r.GetNextPageToken(), err
	})
	return all, err
}

// newestRollout returns the ID of a group's latest rollout, which is the running one if there is
// one.
func newestRollout(ctx context.Context, env *cli.Env, c *client.Client, group string) (id string, err error) {
	all, err := listRollouts(ctx, env, c, group)
	if err != nil {
		return "", err
	}
	if len(all) == 0 {
		if err = query.CheckGroup(ctx, c, group); err == nil {
			err = fmt.Errorf("rollout of group %s: %w: none is recorded; to start one: forestall rollout start %s --artifact RELEASE", group, forestall.ErrUnknown, group)
		}
		return "", err
	}
	return all[0].GetId(), nil
}

// changeCommand returns a command that calls do for the latest rollout of a group.
func changeCommand(env *cli.Env, verb, short string, do func(ctx context.Context, c *client.Client, id, reason string) error) *cobra.Command {
	var reason string
	c := &cobra.Command{Use: verb + " GROUP", Short: short, Example: "  forestall rollout " + verb + " shop --reason 'agreed with the on-call'", Args: cobra.ExactArgs(1)}
	c.Flags().StringVar(&reason, "reason", "manual request", "reason to record in the audit log")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			id, err := newestRollout(ctx, env, c, args[0])
			if err != nil {
				return err
			}
			if err := do(ctx, c, id, reason); err != nil {
				return err
			}
			r, err := c.GetOperation(ctx, &forestallpb.GetOperationRequest{Id: id})
			if err != nil {
				return err
			}
			return env.Show(r.GetOperation(), func(w io.Writer) { render.Operation(w, r.GetOperation()) })
		})
	}
	return c
}
