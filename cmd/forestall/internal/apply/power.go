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
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
)

// powerWait is how long a group may take to start or stop.
const powerWait = 5 * time.Minute

// StopCommand returns the "forestall group stop" command.
func StopCommand(env *cli.Env) *cobra.Command {
	return powerCommand(env, "stop", "Stop a service or a virtual machine, and keep its spec and data", forestall.DesiredStopped)
}

// StartCommand returns the "forestall group start" command.
func StartCommand(env *cli.Env) *cobra.Command {
	return powerCommand(env, "start", "Start a stopped service or virtual machine", forestall.DesiredRunning)
}

func powerCommand(env *cli.Env, verb, short, state string) *cobra.Command {
	return &cobra.Command{
		Use: verb + " GROUP", Short: short, Args: cobra.ExactArgs(1), Example: "  forestall group " + verb + " wiki",
		Long: "Sets state, or libvirt.state for a VM, to " + state + " in the group spec, and waits for the result. Applying a file replaces this setting.",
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
				return waitUntilServed(cmd.Context(), env, c, map[string]bool{args[0]: false}, false, cmp.Or(env.WaitLimit, powerWait))
			})
		},
	}
}

// stateField returns the key that stops a group, or refuses a group that has none.
func stateField(spec *forestallpb.GroupSpec) (string, error) {
	field := capabilities(&forestallpb.Group{Spec: spec}).StateField()
	if field == "" {
		return "", cli.WithHint(cli.Refusal("group "+spec.GetId()+" has driver "+spec.GetDriver()+", which cannot be stopped and started"),
			"to stop it yourself, first run forestall maintenance on group "+spec.GetId())
	}
	return field, nil
}

// confirmStop checks that a group can be stopped, and then asks for confirmation.
func confirmStop(ctx context.Context, env *cli.Env, id string) error {
	question := "stop every instance of group "
	if err := env.Call(ctx, func(ctx context.Context, c *client.Client) error {
		r, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: id})
		if err != nil {
			return err
		}
		spec := r.GetGroup().GetSpec()
		switch _, err := stateField(spec); {
		case err != nil:
			return err
		case spec.GetLibvirt() != nil:
			question = "shut down the VM of group "
		case spec.GetPolicy().GetAutonomy() == string(forestall.Observe): // the service would keep running without probes or alerts
			return cli.WithHint(cli.Refusal("group "+id+" has autonomy observe, so nothing is stopped"), "raise policy.autonomy")
		}
		return nil
	}); err != nil {
		return err
	}
	return env.Confirm(question + id)
}

func setState(ctx context.Context, env *cli.Env, c *client.Client, id, state string) error {
	var field string
	r, err := editSpec(ctx, c, id, func(spec *forestallpb.GroupSpec) (err error) {
		if spec.GetLibvirt() != nil {
			spec.Libvirt.State = state
		} else {
			spec.State = format.If(state == forestall.DesiredStopped, state) // a started group equals its file again
		}
		field, err = stateField(spec)
		return err
	})
	if err != nil {
		return err
	}
	return env.Show(r, func(w io.Writer) { fmt.Fprintf(w, "group %s: %s is now %s\n", id, field, state) })
}

// stillRunning describes what a stop waits for, or returns "".
func stillRunning(r *forestallpb.GetGroupResponse) string {
	n := 0
	for _, x := range r.GetGroup().GetResources() {
		if state := forestall.State(x.GetState()); !x.GetStopped() && (query.IsActive(x) || state == forestall.Standby && x.GetTier() == string(forestall.Hot)) {
			n++
		}
	}
	if n == 0 && r.GetGroup().GetOperation() == "" && r.GetDecision().GetOperation() == "" {
		return ""
	}
	return format.If(n > 0, format.Count(n, "instance")+" left to stop; ") + currentActivity(r)
}
