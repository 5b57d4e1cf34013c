//go:build !linux

package demo

import (
	"github.com/spf13/cobra"

	"github.com/forestall/forestall/cmd/forestall/internal/cli"
)

// Command returns a command that reports that it needs Linux, because it starts agents.
func Command(*cli.Env) *cobra.Command {
	return cli.LinuxOnly(&cobra.Command{Use: "demo", Short: "Show a predicted move and a failover on a temporary local cluster"})
}
