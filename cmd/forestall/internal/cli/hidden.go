package cli

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

// replacementKey is the annotation that holds the documented form of a hidden command.
const replacementKey = "replacement"

// OlderForm hides c in favor of the documented command replacement, which is given without
// the program's name. The hidden command keeps working, and prints no warning because
// scripts use it.
func OlderForm(c *cobra.Command, replacement string) *cobra.Command {
	replacement = "forestall " + replacement
	c.Hidden, c.Annotations = true, map[string]string{replacementKey: replacement}
	c.Long = cmp.Or(c.Long, c.Short) + "\n\nThis is an older form. The documented one is " + replacement + "."
	return c
}

// ResearchTool hides a command that only developers of the prediction models need.
func ResearchTool(c *cobra.Command) *cobra.Command {
	c.Hidden = true
	return c
}

// DocumentedPath returns the command line to recommend for c.
func DocumentedPath(c *cobra.Command) string {
	return cmp.Or(c.Annotations[replacementKey], c.CommandPath())
}

// OlderFormsTopic returns the help topic that lists the hidden commands below root. The
// generator of the CLI reference and test/compat parse its table.
func OlderFormsTopic(root *cobra.Command) *cobra.Command {
	var rows [][]string
	var collect func(*cobra.Command)
	collect = func(parent *cobra.Command) {
		for _, c := range parent.Commands() {
			if c.Hidden {
				rows = append(rows, []string{"  " + c.CommandPath(), cmp.Or(c.Annotations[replacementKey], "none (research tool)")})
			}
			collect(c)
		}
	}
	collect(root)
	var text strings.Builder
	fmt.Fprint(&text, "These commands are hidden from the help but keep working. Each is followed by its documented form.\n\n")
	format.Table(&text, "", rows)
	return &cobra.Command{Use: "older-forms", Short: "List the hidden commands and their documented forms", Long: text.String()}
}
