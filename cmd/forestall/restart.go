package main

import (
	"cmp"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/operation"
)

func groupRestartCommand(env *cli.Env) *cobra.Command {
	var o operation.Options
	c := &cobra.Command{
		Use: "restart GROUP", Short: "Restart a group's resources one at a time, to apply pending changes", Args: cobra.ExactArgs(1),
		Long: `Restarts each resource in place: first the standbys, then the active instances. The primary restarts first if the
database requires it, as when PostgreSQL's max_connections is lowered. No role changes.
Restarting a PostgreSQL primary empties its unlogged tables.

Routers queue clients while a single writer restarts. With writer_policy multi, the other instances or a hot
standby serve meanwhile. If a resource does not start, it returns to its previous spec and the restart stops.

If an active instance has failed, only that instance is restarted.`,
		Example: "  forestall group restart shop\n  forestall group restart shop --from shop-2",
	}
	o.AddFlags(c)
	c.Flag("from").Usage = "restart only this `RESOURCE`"
	c.Flag("to").Hidden, c.Flag("environment").Hidden = true, true
	c.RunE = func(cmd *cobra.Command, args []string) error {
		o.Question = "restart " + cmp.Or(o.From, "the resources") + " of group " + args[0]
		return operation.Start(cmd.Context(), env, o, true, &forestallpb.StartOperationRequest{Group: args[0], Kind: string(forestall.Restart)})
	}
	return c
}
