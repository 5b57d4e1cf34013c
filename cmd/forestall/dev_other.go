//go:build !linux

package main

import (
	"github.com/spf13/cobra"

	"github.com/forestall/forestall/cmd/forestall/internal/cli"
)

// devCommand returns a command that reports that it needs Linux, because it starts agents.
func devCommand(*cli.Env) *cobra.Command {
	return cli.LinuxOnly(&cobra.Command{Use: "dev", Short: "Run a temporary local cluster with a demo workload and injected faults"})
}
