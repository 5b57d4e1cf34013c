package main

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"path"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/client"
	pb "github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
)

// responses maps API method names to fixed responses, for states that fakeapi cannot produce.
type responses map[string]proto.Message

// run executes a command line against the responses. A call of any other method fails.
func (all responses) run(ctx context.Context, line string) result {
	respond := func(_ context.Context, method string, _, out any, _ *grpc.ClientConn, _ grpc.UnaryInvoker, _ ...grpc.CallOption) error {
		response, ok := all[path.Base(method)]
		if !ok {
			return status.Error(codes.Unimplemented, method)
		}
		proto.Merge(out.(proto.Message), response)
		return nil
	}
	var out, errs strings.Builder
	code := run(ctx, cli.System{
		In: strings.NewReader(""), Out: &out, Err: &errs, Getenv: func(string) string { return "" },
		Dial: func(client.Context, func(string, error)) (*client.Client, error) {
			return client.Dial(client.Config{Addresses: []string{"unused"}, TLS: &tls.Config{MinVersion: tls.VersionTLS13}, Options: []grpc.DialOption{grpc.WithChainUnaryInterceptor(respond)}})
		},
	}, strings.Fields(line))
	return result{code, out.String(), errs.String()}
}

// allCommands returns c and every command below it, including the hidden ones.
func allCommands(c *cobra.Command) []*cobra.Command {
	all := []*cobra.Command{c}
	for _, sub := range c.Commands() {
		all = append(all, allCommands(sub)...)
	}
	return all
}

func TestOlderFormsBehaveLikeDocumentedForms(t *testing.T) {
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
					r := runCLI(t.Context(), troubled(t), admin, "", false, strings.Fields(form+" "+c.args+" -o "+output)...)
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

func TestAutomationStatusIncludesOlderLists(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := troubled(t)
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

func TestDocumentedFormsHaveFlagsOfOlderForms(t *testing.T) {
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

func TestHelpNamesOnlyDocumentedForms(t *testing.T) {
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
	if r := runCLI(t.Context(), nil, "", "", false, "backtest", "signals", "--data", hosts(t)); r.code != 0 || r.err != "" || !strings.HasPrefix(r.out, "set,series,timestamp,failed,") {
		t.Errorf("exit %d: %.100s%s", r.code, r.out, r.err)
	}
	for _, tool := range []string{"ablation", "shadow"} {
		runCLI(t.Context(), nil, "", "", false, "backtest", tool).expect(t, 2, "forestall backtest "+tool+": --data")
	}
}

func TestApprovalListShowsEverythingAwaitingApproval(t *testing.T) {
	s := responses{"ListApprovals": &pb.ListApprovalsResponse{}, "ListOperations": &pb.ListOperationsResponse{}}
	expect := func(flags, pattern string) {
		t.Helper()
		if r := s.run(t.Context(), "approval list"+flags); r.code != 0 || r.err != "" || !regexp.MustCompile(pattern).MatchString(r.out) {
			t.Errorf("no match for %s: %+v", pattern, r)
		}
	}
	expect("", `^REQUEST +BY +ACTION +TARGET +APPROVED-BY +EXPIRES\n$`)
	expect(" -o json", `^{\s+"approvals": \[\],\s+"operations": \[\]\s+}\n$`)

	running, proposed := string(forestall.Running), string(forestall.AwaitingApproval)
	s["ListOperations"] = &pb.ListOperationsResponse{Operations: []*pb.Operation{
		{Id: "op-1", Kind: "failover", Group: "db", State: proposed, Reason: "db-1 failed\x1b[2J"},
		{Id: "op-2", Kind: "rollout", Group: "shop", State: running, Step: "pause-25"},
		{Id: "op-3", Kind: "rollout", Group: "web", State: running, Step: "ramp-5"},
		{Id: "op-4", Kind: "switchover", Group: "cache", State: running, Step: "drain"},
	}}
	const operations = `OPERATION .*\nop-1 .* forestall operation approve op-1 +db-1 failed\\x1b\[2J\nop-2 .* forestall rollout promote shop .*\n$`
	expect("", "^"+operations)

	s["ListApprovals"] = &pb.ListApprovalsResponse{Approvals: []*pb.ApprovalRequest{{Id: "7f3a", Requester: "ann", Method: "ApplyGroup", Target: "shop"}}}
	expect("", `^REQUEST .*\n7f3a +ann +ApplyGroup +shop +\(pending\) .*\n\n`+operations)
	expect(" -o json", `(?s)"approvals": \[.*"id": "7f3a".*"operations": \[.*"id": "op-1".*"id": "op-2"[^}]*}\s+\]`)
	expect(" -o yaml", `(?s)^---\napprovals:\n- id: 7f3a\n.*operations:\n- id: op-1\n`)
}
