package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/operation"
)

func groupMigrateCommand(env *cli.Env) *cobra.Command {
	var o operation.Options
	c := &cobra.Command{
		Use: "migrate GROUP", Short: "Live-migrate a virtual machine to another hypervisor", Args: cobra.ExactArgs(1),
		Long: `Moves a running VM without a reboot and shows the progress. If the migration fails, does not converge or is
cancelled with forestall operation cancel, the VM keeps running where it was.`,
		Example: "  forestall group migrate wiki\n  forestall group migrate wiki --to hv2",
	}
	o.AddFlags(c)
	c.Flag("to").Usage = "`NODE` to move to; default: the best hypervisor"
	c.Flag("environment").Usage = "`ENVIRONMENT` to move to"
	c.RunE = func(cmd *cobra.Command, args []string) error {
		o.Question = "live-migrate the VM of group " + args[0]
		return operation.Start(cmd.Context(), env, o, true, &forestallpb.StartOperationRequest{Group: args[0], Kind: string(forestall.Migrate)})
	}
	return c
}

func vmSize(vm *forestallpb.VMInfo) string {
	return format.If(vm.GetCpus() > 0, fmt.Sprintf("%d vCPU, %s", vm.GetCpus(), forestall.Bytes(vm.GetMemory())))
}
