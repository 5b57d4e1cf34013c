package main

import (
	"encoding/json"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	pb "github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
)

// allCommands returns c and every command below it, including the hidden ones.
func allCommands(c *cobra.Command) []*cobra.Command {
	all := []*cobra.Command{c}
	for _, sub := range c.Commands() {
		all = append(all, allCommands(sub)...)
	}
	return all
}

func TestLegacyCommandsBehaveLikeTheirReplacements(t *testing.T) {
	for _, c := range []struct {
		older, documented, args string
		code                    int
	}{
		{"group explain", "explain", "shop", 0},
		{"group explain", "explain", "shoop", 3},
		{"operation show", "operation describe", "op-9", 0},
		{"operation show", "operation describe", "op-0", 3},
		{"maintenance start", "maintenance on", "group shop --reason disk --for 1h", 0},
		{"maintenance start", "maintenance on", "group shop --reason disk --drain", 2},
		{"maintenance stop", "maintenance off", "node node-1", 0},
		{"maintenance stop", "maintenance off", "fleet", 3},
	} {
		for _, output := range []string{"table", "json"} {
			synctest.Test(t, func(t *testing.T) {
				execute := func(form string) result {
					r := runCLI(t.Context(), troubledShop(t), admin, "", false, strings.Fields(form+" "+c.args+" -o "+output)...)
					r.err = strings.ReplaceAll(r.err, "forestall "+form, "forestall COMMAND")
					return r
				}
				if older, documented := execute(c.older), execute(c.documented); older != documented || older.code != c.code {
					t.Errorf("%s %s: got %+v, want exit code %d and %+v", c.older, c.args, older, c.code, documented)
				}
			})
		}
	}
}

func TestAutomationStatusIncludesOutputOfLegacyListCommands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := troubledShop(t)
		entries := func(args ...string) map[string]int {
			var got struct{ Holds, Storms []json.RawMessage }
			r := runCLI(t.Context(), s, admin, "", false, append(args, "-o", "json")...)
			if err := json.Unmarshal([]byte(r.out), &got); err != nil || r.code != 0 || r.err != "" || got.Holds == nil || got.Storms == nil {
				t.Fatalf("%v: %v: %+v", args, err, r)
			}
			count := map[string]int{}
			for _, entry := range append(got.Holds, got.Storms...) {
				count[string(entry)]++
			}
			return count
		}
		union := map[string]int{}
		for command, want := range map[string]int{"pause": 2, "maintenance": 1, "kill-switch": 1, "storm": 1} {
			listed := entries(command, "list")
			if len(listed) != want {
				t.Errorf("%s list has %d entries, want %d", command, len(listed), want)
			}
			for entry, n := range listed {
				union[entry] += n
			}
		}
		if d := cmp.Diff(union, entries("automation", "status")); d != "" {
			t.Error(d)
		}
	})
}

func TestFederationStatusIncludesDatacenterList(t *testing.T) {
	for _, datacenters := range [][]*pb.Datacenter{nil, {{Name: "east", Reachable: true, Servers: 3}, {Name: "west", Evacuated: true}}} {
		s := responses{"GetFederation": &pb.GetFederationResponse{Datacenter: "east", Datacenters: datacenters}}
		for _, flags := range []string{"", " -o json"} {
			older, documented := s.run(t.Context(), "datacenter list"+flags), s.run(t.Context(), "federation status"+flags)
			if older.code != 0 || older.err != "" || !strings.Contains(older.out, "east") || !strings.Contains(documented.out, older.out) {
				t.Errorf("datacenter list: %+v\nfederation status: %+v", older, documented)
			}
		}
	}
}

func TestReplacementCommandsKeepLegacyFlags(t *testing.T) {
	root := rootCommand(&cli.Env{})
	for _, older := range allCommands(root) {
		path := cli.DocumentedPath(older)
		if path == older.CommandPath() {
			continue
		}
		documented, _, err := root.Find(strings.Fields(path)[1:])
		if err != nil || documented.CommandPath() != path || documented.Hidden || !older.Hidden {
			t.Fatalf("%s: %s is not a visible command (%v)", older.CommandPath(), path, err)
		}
		older.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if same := documented.Flag(f.Name); same == nil || same.DefValue != f.DefValue || same.Shorthand != f.Shorthand {
				t.Errorf("%s lacks --%s of %s", path, f.Name, older.CommandPath())
			}
		})
	}
}

func TestHelpOmitsLegacyCommands(t *testing.T) {
	all := allCommands(rootCommand(&cli.Env{}))
	for _, c := range all {
		if c.Hidden || c.IsAdditionalHelpTopicCommand() {
			continue
		}
		help := c.Short + "\n" + c.Long + "\n" + c.Example + "\n" + c.LocalFlags().FlagUsages()
		for _, other := range all {
			if other.Hidden && strings.Contains(help, other.CommandPath()) {
				t.Errorf("the help of %s names the hidden %s", c.CommandPath(), other.CommandPath())
			}
		}
	}
}

func TestResearchToolsStillRun(t *testing.T) {
	if r := runCLI(t.Context(), nil, "", "", false, "backtest", "signals", "--data", hostDataSet(t)); r.code != 0 || r.err != "" || !strings.HasPrefix(r.out, "set,series,timestamp,failed,") {
		t.Errorf("exit %d: %.100s%s", r.code, r.out, r.err)
	}
	for _, tool := range []string{"ablation", "shadow"} {
		runCLI(t.Context(), nil, "", "", false, "backtest", tool).expect(t, 2, "forestall backtest "+tool+": --data")
	}
}
