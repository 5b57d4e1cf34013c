package cli

import (
	"testing"

	"github.com/spf13/cobra"
)

func TestParentCommandRunsWithoutSubcommand(t *testing.T) {
	ran := ""
	record := func(what string) func(*cobra.Command, []string) error {
		return func(*cobra.Command, []string) error { ran = what; return nil }
	}
	for want, args := range map[string][]string{"itself": {}, "verb": {"verb"}, "": {"verbs"}} {
		cmd := &cobra.Command{Use: "noun", RunE: record("itself"), SilenceErrors: true, SilenceUsage: true}
		cmd.AddCommand(&cobra.Command{Use: "verb", RunE: record("verb")})
		RejectBadArguments(cmd)
		cmd.SetArgs(args)
		ran = ""
		if err := cmd.Execute(); ran != want || (err != nil) != (want == "") {
			t.Errorf("%q: ran %q, %v", args, ran, err)
		}
	}
}

func TestColorRequiresTerminalAndHonorsNoColor(t *testing.T) {
	for _, c := range []struct {
		terminal bool
		noColor  string
		want     string
	}{{true, "", "\x1b[32m✓\x1b[0m"}, {true, "1", "✓"}, {false, "", "✓"}} {
		env := &Env{System: System{OutIsTerminal: c.terminal, Getenv: func(string) string { return c.noColor }}}
		if got := env.Style().Mark(true); got != c.want {
			t.Errorf("%+v: %q", c, got)
		}
	}
}
