package cli

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Scopes are the parts of the fleet that a hold may be about.
var Scopes = []string{"fleet", "environment", "node", "group", "resource"}

// ScopeUsage is the usage of a verb that is about one of them.
const ScopeUsage = " SCOPE [NAME]"

// PlaceholderKind is the noun of one such word; empty when it is none.
func PlaceholderKind(word string) string {
	word, _, _ = strings.Cut(strings.Trim(word, "[]"), "|")
	noun := strings.ToLower(word)
	if noun == word || !slices.Contains([]string{"group", "environment", "resource", "operation", "node", "server", "token", "model"}, noun) {
		return ""
	}
	return noun
}

// ArgumentKind is the noun of a verb's first argument.
func ArgumentKind(c *cobra.Command) string {
	if words := strings.Fields(c.Use); len(words) > 1 {
		return PlaceholderKind(words[1])
	}
	return ""
}

func FlagKind(f *pflag.Flag) string {
	word, _ := pflag.UnquoteUsage(f)
	return PlaceholderKind(word)
}

// namedKinds are those that a command line named something of.
func namedKinds(c *cobra.Command) []string {
	var out []string
	noun := ArgumentKind(c)
	if strings.HasSuffix(c.Use, ScopeUsage) {
		noun = c.Flags().Arg(0)
	}
	if noun != "" && noun != "fleet" {
		out = append(out, noun)
	}
	c.Flags().Visit(func(f *pflag.Flag) {
		if noun := FlagKind(f); noun != "" && !slices.Contains(out, noun) {
			out = append(out, noun)
		}
	})
	return out
}
