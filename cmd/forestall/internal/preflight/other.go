//go:build !linux

package preflight

import (
	"github.com/spf13/cobra"

	"github.com/forestall/forestall/cmd/forestall/internal/cli"
)

// Command returns a command that reports that it needs Linux. The drivers compile only there.
func Command(*cli.Env) *cobra.Command {
	return cli.LinuxOnly(&cobra.Command{Use: "preflight", Short: "Check a running server before adopting it"})
}
