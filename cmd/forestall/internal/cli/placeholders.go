package cli

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// Scopes are the kinds of object that a pause, maintenance or kill switch can apply to.
var Scopes = []string{"fleet", "environment", "node", "group", "resource"}

// ScopeUsage ends the usage line of a command that takes one of the Scopes.
const ScopeUsage = " SCOPE [NAME]"

// PlaceholderKind returns the kind of object that an upper-case placeholder in a usage text stands
// for, such as "group" for GROUP, or "" for any other word. Shell completion and the hint for an
// unknown name rely on these placeholders.
func PlaceholderKind(word string) string {
	word, _, _ = strings.Cut(strings.Trim(word, "[]"), "|")
	kind := strings.ToLower(word)
	if kind == word || !slices.Contains([]string{"group", "environment", "resource", "operation", "node", "server", "token", "model"}, kind) {
		return ""
	}
	return kind
}

// ArgumentKind returns the kind of object that the first argument of c names, or "".
func ArgumentKind(c *cobra.Command) string {
	if words := strings.Fields(c.Use); len(words) > 1 {
		return PlaceholderKind(words[1])
	}
	return ""
}

// FlagKind returns the kind of object that the value of f names, or "".
func FlagKind(f *pflag.Flag) string {
	word, _ := pflag.UnquoteUsage(f)
	return PlaceholderKind(word)
}

// namedKinds returns the kinds of object that the arguments and flags of an executed command named.
func namedKinds(c *cobra.Command) []string {
	var out []string
	kind := ArgumentKind(c)
	if strings.HasSuffix(c.Use, ScopeUsage) {
		kind = c.Flags().Arg(0)
	}
	if kind != "" && kind != "fleet" {
		out = append(out, kind)
	}
	c.Flags().Visit(func(f *pflag.Flag) {
		if kind := FlagKind(f); kind != "" && !slices.Contains(out, kind) {
			out = append(out, kind)
		}
	})
	return out
}
