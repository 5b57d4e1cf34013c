package apply

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
)

// powerWait is how long a guest may take to boot or shut down.
const powerWait = 5 * time.Minute

// StopCommand returns the "forestall group stop" command.
func StopCommand(env *cli.Env) *cobra.Command {
	return powerCommand(env, "stop", "Shut down a virtual machine and keep it off", forestall.DesiredStopped)
}

// StartCommand returns the "forestall group start" command.
func StartCommand(env *cli.Env) *cobra.Command {
	return powerCommand(env, "start", "Start a stopped virtual machine", forestall.DesiredRunning)
}

func powerCommand(env *cli.Env, verb, short, state string) *cobra.Command {
	return &cobra.Command{
		Use: verb + " GROUP", Short: short, Args: cobra.ExactArgs(1), Example: "  forestall group " + verb + " wiki",
		Long: "Sets libvirt.state to " + state + " in the group spec, and waits for the VM. Applying a file replaces this setting.",
		RunE: func(cmd *cobra.Command, args []string) error {
			if state == forestall.DesiredStopped {
				if err := confirmStop(cmd.Context(), env, args[0]); err != nil {
					return err
				}
			}
			return env.Call(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				if err := setState(ctx, env, c, args[0], state); err != nil {
					return err
				}
				return waitUntilServed(cmd.Context(), env, c, map[string]bool{args[0]: false}, cmp.Or(env.WaitLimit, powerWait))
			})
		},
	}
}

// requireVM refuses a group that is not a virtual machine.
func requireVM(spec *forestallpb.GroupSpec) error {
	if spec.GetLibvirt() == nil {
		return cli.WithHint(cli.Refusal("group "+spec.GetId()+" is not a virtual machine"), "use this command for a group with driver libvirt")
	}
	return nil
}

// confirmStop checks that a group can be stopped, and then asks for confirmation.
func confirmStop(ctx context.Context, env *cli.Env, id string) error {
	if err := env.Call(ctx, func(ctx context.Context, c *client.Client) error {
		r, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: id})
		if err != nil {
			return err
		}
		return requireVM(r.GetGroup().GetSpec())
	}); err != nil {
		return err
	}
	return env.Confirm("shut down the VM of group " + id)
}

// setState changes libvirt.state.
func setState(ctx context.Context, env *cli.Env, c *client.Client, id, state string) error {
	r, err := editSpec(ctx, c, id, func(spec *forestallpb.GroupSpec) error {
		if err := requireVM(spec); err != nil {
			return err
		}
		spec.Libvirt.State = state
		return nil
	})
	if err != nil {
		return err
	}
	return env.Show(r, func(w io.Writer) { fmt.Fprintf(w, "group %s: libvirt.state is now %s\n", id, state) })
}
