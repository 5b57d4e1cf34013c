package main

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/spf13/cobra"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
)

func TestEveryCommandHasValidExample(t *testing.T) {
	tree := rootCommand(&cli.Env{})
	var each func(*cobra.Command)
	each = func(c *cobra.Command) {
		if c.Short == "" || c.Example == "" {
			t.Errorf("%s has no description or no example", c.CommandPath())
		}
		for line := range strings.Lines(c.Example) {
			line, _, _ = strings.Cut(strings.TrimSpace(line), " > ")
			line = strings.TrimPrefix(line, "echo TOKEN | ")
			if strings.Contains(line, "<(") {
				continue // process substitution is shell syntax
			}
			words := strings.Fields(strings.TrimPrefix(line, "forestall "))
			found, rest, err := rootCommand(&cli.Env{}).Find(words)
			if err != nil || !strings.HasPrefix(line, "forestall ") || (found.CommandPath() != c.CommandPath() && !c.HasSubCommands()) {
				t.Errorf("%s: example %q is of %s (%v)", c.CommandPath(), line, found.CommandPath(), err)
				continue
			}
			if err := found.ParseFlags(rest); err != nil {
				t.Errorf("%s: example %q: %v", c.CommandPath(), line, err)
			}
		}
		for _, sub := range c.Commands() {
			each(sub)
		}
	}
	each(tree)
}

func TestCompletionIsWrittenForEachShell(t *testing.T) {
	for _, shell := range []string{"bash", "zsh", "fish"} {
		if r := runCLI(t.Context(), nil, admin, "", false, "completion", shell); r.code != 0 || !strings.Contains(r.out, "forestall") {
			t.Errorf("%s: exit %d: %s", shell, r.code, r.err)
		}
	}
	if r := runCLI(t.Context(), nil, admin, "", false, "version"); r.code != 0 || strings.TrimSpace(r.out) == "" {
		t.Errorf("version: %s", fmt.Sprint(r))
	}
}

func TestCompletionListsClusterObjects(t *testing.T) {
	for _, c := range []struct {
		line []string
		want string
	}{
		{[]string{"group", "describe", ""}, "shop\tservice, home east"},
		{[]string{"explain", ""}, "shop\t"},
		{[]string{"plan", ""}, "shop\t"},
		{[]string{"group", "switchover", "shop", "--to", ""}, "shop-west-1\tStandby in west"},
		{[]string{"operation", "cancel", ""}, "op-1\tdrill of shop, running"},
		{[]string{"node", "remove", ""}, "node-1\tin east"},
		{[]string{"server", "transfer", "--to", ""}, "server-1\t"},
		{[]string{"pause", "on", ""}, "environment\n"},
		{[]string{"pause", "on", "environment", ""}, "west\teu/ams"},
		{[]string{"environment", "delete", ""}, "east\teu/fra"},
		{[]string{"events", "--group", ""}, "shop\t"},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := shop(t)
			s.Put(forestall.Operation{ID: "op-1", Kind: forestall.Drill, Group: "shop", State: forestall.Running})
			r := runCLI(t.Context(), s, admin, "", false, append([]string{"__complete"}, c.line...)...)
			if r.code != 0 || !strings.Contains("\n"+r.out, "\n"+c.want) {
				t.Errorf("%v: exit %d: %s%s", c.line, r.code, r.out, r.err)
			}
		})
	}
}

func TestUnknownCommandNamesTheOneToUse(t *testing.T) {
	for line, want := range map[string]string{
		"node drain e1":           "forestall maintenance on node NODE --drain",
		"node drain e1 --force":   "forestall maintenance on node NODE --drain",
		"node uncordon e1":        "forestall maintenance off node NODE",
		"group status web":        "forestall group describe?",
		"group get web":           "forestall group describe?",
		"group get":               "forestall group list?",
		"group remove web":        "forestall group delete?",
		"group create -f x":       "forestall group apply?",
		"group logs web":          "forestall logs?",
		"rollout rollback web":    "forestall rollout undo?",
		"scale web 3":             "forestall group scale?",
		"group explain web":       "forestall explain?",
		"operation show op-1":     "forestall operation describe?",
		"maintenance start fleet": "forestall maintenance on?",
		"maintenance stop fleet":  "forestall maintenance off?",
		"pause list -o json":      "forestall automation status?",
		"datacenter list":         "forestall federation status?",
		"group frobnicate":        "try: forestall group --help",
	} {
		responses{}.run(t.Context(), line).expect(t, cli.ExitUsage, "unknown command", want)
	}
}
