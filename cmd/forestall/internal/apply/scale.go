package apply

import (
	"context"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/operation"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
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
			return cli.Usagef("instances %q: use a number from 1 to %d", args[1], forestall.MaxInstances)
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

// waitUntilScaled waits until the group is served. If plan removes surplus instances, it first waits
// for the last of them, because the group appears ready between two removals.
func waitUntilScaled(ctx context.Context, env *cli.Env, c *client.Client, id string, plan *forestallpb.Decision) error {
	if plan.GetClass() == classScaleIn {
		if err := operation.AwaitGroups(ctx, env, []string{id}, env.WaitLimit, "not scaled", func(ctx context.Context, id string) (string, error) {
			r, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: id})
			if err != nil {
				return "", err
			}
			running, declared := query.Instances(r.GetGroup())
			return format.If(running > declared, format.Count(running-declared, "instance")+" left to remove; "+currentActivity(r)), nil
		}); err != nil {
			return err
		}
	}
	return waitUntilServed(ctx, env, c, map[string]bool{id: true}, env.WaitLimit)
}
