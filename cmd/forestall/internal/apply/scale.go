package apply

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/operation"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
	"github.com/forestall/forestall/cmd/forestall/internal/render"
)

// ScaleCommand returns the "forestall group scale" command.
func ScaleCommand(env *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "scale GROUP N", Short: "Change the number of a service's active instances", Args: cobra.ExactArgs(2), Example: "  forestall group scale shop 3",
		Long: "Sets instances to N in the group spec, and waits until they serve. Applying a file replaces this setting.\n" +
			"Surplus instances that cannot be removed automatically are listed as pending until forestall group restart.",
	}
	detach := cmd.Flags().Bool("detach", false, "return without waiting for completion")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		id := args[0]
		n, err := strconv.ParseInt(args[1], 10, 32)
		if err != nil || n < 1 || n > forestall.MaxInstances {
			return cli.Usagef("instances %q: use a number from 1 to %d, or forestall group stop %s", args[1], forestall.MaxInstances, id)
		}
		return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			r, err := editSpec(ctx, c, id, func(spec *forestallpb.GroupSpec) error { return setInstances(spec, int32(n)) })
			if err != nil {
				return err
			}
			err = env.Show(r, func(w io.Writer) {
				fmt.Fprintf(w, "group %s: instances is now %d\n", id, n)
				for _, warning := range r.GetWarnings() {
					fmt.Fprintln(w, "warning: "+warning)
				}
			})
			if err != nil || *detach {
				return err
			}
			return waitUntilScaled(cmd.Context(), env, c, id, r.GetPlan())
		})
	}
	return cmd
}

func setInstances(spec *forestallpb.GroupSpec, n int32) error {
	if capabilities(&forestallpb.Group{Spec: spec}).FixedMembers {
		return cli.WithHint(cli.Refusal("group "+spec.GetId()+" lists its members in its spec"), "change that list, and run forestall group apply")
	}
	spec.Instances = n
	return nil
}

// waitUntilScaled waits until the declared number of instances is active, whatever their health. It waits
// for the removal of surplus instances only if the planner is at work, or plan begins it.
func waitUntilScaled(ctx context.Context, env *cli.Env, c *client.Client, id string, plan *forestallpb.Decision) error {
	return operation.AwaitGroups(ctx, env, []string{id}, env.WaitLimit, "not scaled", func(ctx context.Context, id string) (string, error) {
		r, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: id})
		g := r.GetGroup()
		if err != nil || query.SpecStops(g) {
			return "", err
		}
		active := len(slices.DeleteFunc(slices.Clone(g.GetResources()), func(x *forestallpb.Resource) bool {
			replacesAnother := slices.ContainsFunc(r.GetOperations(), func(o *forestallpb.Operation) bool { return o.GetEndedAt() == nil && o.GetDestination() == x.GetId() })
			return !query.IsActive(x) || replacesAnother
		}))
		switch declared := int(g.GetSpec().GetInstances()); {
		case active < declared && g.GetSpec().GetPolicy().GetAutonomy() == string(forestall.Observe) && blockedByAutonomy(r.GetDecision()):
			return "", cli.WithHint(cli.Refusal("group "+id+" has autonomy observe, so nothing is started"), "raise policy.autonomy")
		case active < declared:
			return fmt.Sprintf("%d of %d instances Active; %s", active, declared, currentActivity(r)), nil
		case active > declared && (plan.GetClass() == classScaleIn || removesInstance(r) || g.GetOperation() != ""):
			return format.Count(active-declared, "instance") + " left to remove; " + currentActivity(r), nil
		case env.Output == "table":
			fmt.Fprintf(env.Out, "group %s has %s\n", id, format.Count(active, "active instance"))
			fmt.Fprint(env.Out, format.If(g.GetFault() != "", "warning: "+g.GetFault()+"\n"))
			render.PendingChanges(env.Out, g.GetResources()...)
		}
		return "", nil
	})
}
