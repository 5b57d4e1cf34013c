package cli

import (
	"runtime"

	"github.com/spf13/cobra"
)

// LinuxOnly marks a command that works on the local host. On other systems, it and its subcommands
// fail with a usage error.
func LinuxOnly(cmd *cobra.Command) *cobra.Command { return linuxOnly(cmd, runtime.GOOS) }

func linuxOnly(cmd *cobra.Command, system string) *cobra.Command {
	if system == "linux" {
		return cmd
	}
	return &cobra.Command{
		Use: cmd.Name(), Short: cmd.Short + " (Linux only)", Args: cobra.ArbitraryArgs, DisableFlagParsing: true,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return Usagef("%s needs Linux, and this is %s; run it on a Linux host", cmd.CommandPath(), system)
		},
	}
}
