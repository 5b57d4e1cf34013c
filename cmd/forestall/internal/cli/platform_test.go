package cli

import (
	"errors"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

func TestHostCommandsNeedLinux(t *testing.T) {
	for system, want := range map[string]string{"linux": "ran", "darwin": "forestall preflight needs Linux", "windows": "forestall preflight needs Linux"} {
		sub := &cobra.Command{Use: "postgres", RunE: func(*cobra.Command, []string) error { return errors.New("ran") }}
		sub.Flags().Int("sync", 0, "")
		root := &cobra.Command{Use: "forestall", SilenceErrors: true, SilenceUsage: true}
		root.AddCommand(linuxOnly(Parent("preflight", "Check", "", sub), system))
		RejectBadArguments(root)
		root.SetArgs([]string{"preflight", "postgres", "--sync", "1"})
		if err := root.Execute(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", system, err, want)
		}
	}
}
