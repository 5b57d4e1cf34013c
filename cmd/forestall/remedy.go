package main

import (
	"github.com/spf13/cobra"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/operation"
)

func groupRemedyCommand(env *cli.Env) *cobra.Command {
	var o operation.Options
	var signal string
	c := &cobra.Command{
		Use: "remedy GROUP", Short: "Run one of a group's remedy commands", Args: cobra.ExactArgs(1),
		Long:    "Runs a command from the remedies of the group spec on the resource's node, and shows its output.",
		Example: "  forestall group remedy shop\n  forestall group remedy db --signal disk.used --from db-2",
	}
	f := c.Flags()
	f.StringVar(&signal, "signal", "", "`SIGNAL` of the command; default: the only command, or the one for the current risk")
	f.StringVar(&o.From, "from", "", "`RESOURCE` to run it for; default: the active instance")
	o.AddCommonFlags(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		o.Question = "run a remedy command of group " + args[0]
		return operation.Start(cmd.Context(), env, o, true, &forestallpb.StartOperationRequest{Group: args[0], Kind: string(forestall.Remedy), Signal: signal})
	}
	return c
}
