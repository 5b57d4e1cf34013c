package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/test/fakeapi"
)

// served is the group of testdata/shop.yaml with what it needs to be served.
func served(listen bool) (forestall.Group, forestall.Resource) {
	g := forestall.Group{
		Spec:  forestall.GroupSpec{Schema: forestall.SchemaGroup, ID: "shop", Kind: forestall.Service, Driver: "process", WriterPolicy: forestall.Multi, Home: "east"},
		Index: 12,
	}
	if listen {
		g.Spec.Listen = &forestall.ListenSpec{Address: "127.0.0.1:7000"}
		g.Route = forestall.Route{Group: "shop", Listen: *g.Spec.Listen, Endpoints: []forestall.Endpoint{{Resource: "shop-1", Address: "10.0.0.1:8080", Weight: 100}}}
	}
	return g, forestall.Resource{ID: "shop-1", Group: "shop", Node: "node-1", Environment: "east", Role: forestall.RoleServing, Health: forestall.Healthy, Phase: forestall.Steady}
}

// applied runs a waiting apply of a whole file, while during changes the cluster.
func applied(t *testing.T, during func(*fakeapi.Server), args ...string) result {
	s := fakeapi.Serve(t)
	s.Put(forestall.Node{ID: "node-2", Environment: "east"})
	done := make(chan result)
	go func() {
		done <- runCLI(t.Context(), s, admin, "", false, append([]string{"group", "apply", "-f", "testdata/shop.yaml", "--wait"}, args...)...)
	}()
	time.Sleep(2 * time.Second)
	during(s)
	return <-done
}

func TestAWaitingApplyEndsWhenTheGroupIsServed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		r := applied(t, func(s *fakeapi.Server) {
			g, res := served(true)
			res.Role, res.Health, res.Phase, res.Reason = forestall.RoleNone, forestall.Unknown, forestall.Provisioning, "not ready yet"
			s.Put(g, res)
			time.Sleep(30 * time.Second) // longer than the deadline of one call
			s.Put(forestall.RouteFault{Group: "shop", Node: "node-2", Error: "address in use"})
			g, res = served(true)
			s.Put(g, res)
			time.Sleep(10 * time.Second)
			s.LoseLeader(true)
			time.Sleep(10 * time.Second)
			s.LoseLeader(false)
			s.Offered("shop", "node-2")
		})
		if took := time.Since(began); r.code != 0 || took < 50*time.Second || took > 60*time.Second {
			t.Errorf("exit %d after %s: %s", r.code, took, r.err)
		}
		for _, want := range []string{"0 of 1 instances Active", "shop-1 is provisioning: not ready yet", "node node-2 cannot serve the route: address in use", "no leader"} {
			if strings.Count(r.err, want) == 0 {
				t.Errorf("progress does not say %q: %s", want, r.err)
			}
		}
	})
}

func TestAWaitThatIsOverSaysWhatIsMissing(t *testing.T) {
	for _, c := range []struct {
		name   string
		during func(*fakeapi.Server)
		args   []string
		code   int
		says   []string
	}{
		{"nothing was started", func(*fakeapi.Server) {}, nil, 5, []string{"not ready after 2m", "group shop: 0 of 1 instances Active", "the planner has not evaluated the group yet", "group describe shop --watch"}},
		{"placed in vain", func(s *fakeapi.Server) {
			s.Put(forestall.Operation{ID: "op-1", Kind: forestall.PreProvision, Group: "shop", State: forestall.FailedOperation, Error: "exec /bin/shop: no such file"})
		}, []string{"--timeout", "40s"}, 5, []string{"not ready after 40s", "pre-provision failed: exec /bin/shop: no such file"}},
		{"not routed", func(s *fakeapi.Server) {
			g, res := served(true)
			g.Route = forestall.Route{}
			s.Put(g, res)
		}, []string{"--timeout", "10s"}, 5, []string{"the route has no endpoint"}},
		{"not offered", func(s *fakeapi.Server) {
			g, res := served(true)
			s.Put(g, res)
		}, []string{"--timeout", "10s"}, 5, []string{"not yet served by node-2"}},
		{"observed only", func(s *fakeapi.Server) {
			g, _ := served(true)
			g.Spec.Policy.Autonomy = forestall.Observe
			s.Put(g)
		}, nil, 4, []string{"group shop has autonomy observe", "policy.autonomy"}},
		{"gone meanwhile", func(s *fakeapi.Server) { s.Gone("shop") }, nil, 3, []string{`group "shop"`}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := applied(t, c.during, c.args...)
				if r.code != c.code {
					t.Errorf("exit %d, want %d", r.code, c.code)
				}
				for _, want := range c.says {
					if !strings.Contains(r.err, want) {
						t.Errorf("stderr does not say %q: %s", want, r.err)
					}
				}
			})
		})
	}
}

func TestAGroupIsStoppedOrReleasedAsAsked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := runCLI(t.Context(), shop(t), admin, "", false, "group", "release", "shop", "--as-is", "--yes")
		if r.code != 0 {
			t.Errorf("exit %d: %s", r.code, r.err)
		}
		golden(t, "release-as-is", r.out)
		s := shop(t)
		done := make(chan result)
		go func() { done <- runCLI(t.Context(), s, admin, "", false, "group", "delete", "shop", "--stop", "--yes") }()
		time.Sleep(time.Second)
		if list := runCLI(t.Context(), s, admin, "", false, "group", "list"); !strings.Contains(list.out, "being deleted") {
			t.Errorf("the list does not say that it is being deleted: %s", list.out)
		}
		time.Sleep(time.Minute) // as long as it takes
		s.Gone("shop")
		if r := <-done; r.code != 0 || r.out != "group shop deleted\n127.0.0.1:7000 is no longer served\n" || !strings.Contains(r.err, "shop-east-1 is Degraded; shop-west-1 is Standby") {
			t.Errorf("exit %d: %q %s", r.code, r.out, r.err)
		}
		s = shop(t)
		if r := runCLI(t.Context(), s, admin, "", false, "group", "delete", "shop", "--stop", "--detach", "--yes"); r.code != 0 || !strings.Contains(r.out, "is being deleted") {
			t.Errorf("exit %d: %q %s", r.code, r.out, r.err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		go func() { done <- runCLI(ctx, s, admin, "", false, "group", "delete", "shop", "--stop", "--yes") }()
		time.Sleep(time.Second)
		cancel()
		if r := <-done; r.code != 5 || !strings.Contains(r.err, "continues in the background") {
			t.Errorf("exit %d: %s", r.code, r.err)
		}
	})
}

// troubled is the shop with all that a list must not hide.
func troubled(t *testing.T) *fakeapi.Server {
	s := shop(t)
	s.Put(forestall.Environment{ID: "north"})
	for _, args := range [][]string{
		{"pause", "on", "group", "shop", "--reason", "release"},
		{"maintenance", "on", "node", "node-1", "--reason", "new disk", "--for", "2h"},
		{"pause", "on", "environment", "north", "--reason", "none of the shop's business"},
		{"kill-switch", "on", "fleet", "--reason", "it moved what it should not", "--yes"},
	} {
		if r := runCLI(t.Context(), s, admin, "", false, args...); r.code != 0 {
			t.Fatalf("%v: %s", args, r.err)
		}
	}
	now := time.Now().UTC()
	s.Offered("shop", "node-3")
	s.Followed("shop", "node-3", "HAProxy backend shop")
	s.Avoided("shop", "node-3", "shop-east-1", 92, "96 % of its answers took longer than 33ms; of the others' 0 % went badly")
	s.Put(
		forestall.RouteFault{Group: "shop", Node: "node-1", Error: "listen tcp 127.0.0.1:7000: address already in use"},
		forestall.FailureScore{Resource: "shop-east-1", Percent: 83, Horizon: forestall.Duration(10 * time.Minute), Model: "service-1", At: now, Stale: true, Age: forestall.Duration(95 * time.Second)},
		forestall.Operation{ID: "op-8", Kind: forestall.PreProvision, Group: "shop", State: forestall.FailedOperation, Error: "provision on node-2: no space left on device", CreatedAt: now},
		forestall.Operation{
			ID: "op-9", Kind: forestall.Switchover, Group: "shop", Source: "shop-east-1", Destination: "shop-west-1", State: forestall.Running, Step: "canary", RequestedBy: "admin", Reason: "by hand", CreatedAt: now,
			Steps: []forestall.StepRecord{{Name: "check", Began: now, Ended: now.Add(28 * time.Millisecond), Message: "shop-west-1 is ready"}, {Name: "canary", Began: now.Add(28 * time.Millisecond)}},
		},
	)
	return s
}

func TestExplainLeadsWithRouteFaultWhenNoOperationRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := troubled(t)
		s.Advance("op-9", "done", "")
		const want = "shop is Degraded, but node node-1 cannot serve its route: listen tcp 127.0.0.1:7000: address already in use\n"
		if r := runCLI(t.Context(), s, admin, "", false, "explain", "shop"); !strings.HasPrefix(r.out, want) {
			t.Errorf("got %s", r.out)
		}
	})
}

func TestTroubleIsSeenAtAGlance(t *testing.T) {
	for name, args := range map[string][]string{
		"trouble-group-list": {"group", "list"}, "trouble-group-describe": {"group", "describe", "shop"}, "trouble-node-list": {"node", "list"},
		"trouble-explain": {"explain", "shop"}, "trouble-automation-status": {"automation", "status"},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := runCLI(t.Context(), troubled(t), admin, "", false, args...)
			if r.code != 0 {
				t.Errorf("exit %d: %s", r.code, r.err)
			}
			golden(t, name, r.out)
		})
	}
}

func TestADryRunOfAnApprovalShowsTheGuardsOfItsDecision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := shop(t)
		s.Put(forestall.Operation{ID: "op-1", Kind: forestall.Switchover, Group: "shop", Decision: "d-9", State: forestall.AwaitingApproval, Step: "check"})
		r := runCLI(t.Context(), s, admin, "", false, "operation", "approve", "op-1", "--dry-run")
		if r.code != 0 {
			t.Errorf("exit %d: %s", r.code, r.err)
		}
		golden(t, "approve-dry", r.out)
	})
}

func TestTheStandbyThatIsNamedIsTheOneThatIsRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := shop(t)
		s.Put(forestall.Resource{ID: "shop-west-2", Group: "shop", Role: forestall.RoleStandby, Phase: forestall.Steady})
		r := runCLI(t.Context(), s, admin, "", false, "group", "standby", "remove", "shop", "--from", "shop-west-1", "--yes", "--detach", "-o", "json")
		if r.code != 0 || !strings.Contains(r.out, `"destination": "shop-west-1"`) || strings.Contains(r.out, `"source"`) {
			t.Errorf("exit %d: %s%s", r.code, r.out, r.err)
		}
	})
}

func TestEventsSinceATimeAreThoseAndNoOlder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := shop(t)
		for range 3 {
			s.Emit(1000, forestall.Event{Type: "old", Group: "shop", Severity: "info"})
		}
		time.Sleep(time.Hour)
		from := time.Now().UTC().Format(time.RFC3339)
		s.Emit(2, forestall.Event{Type: "new", Group: "shop", Severity: "info"})
		time.Sleep(time.Minute)
		for _, since := range []string{"10m", from} {
			r := runCLI(t.Context(), s, admin, "", false, "events", "--since", since)
			if r.code != 0 || strings.Count(r.out, " new ") != 2 || strings.Contains(r.out, " old ") {
				t.Errorf("since %s: exit %d: %d bytes: %s", since, r.code, len(r.out), r.err)
			}
		}
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan result)
		go func() { done <- runCLI(ctx, s, admin, "", false, "events", "--since", "10m", "--watch", "-o", "json") }()
		time.Sleep(time.Second)
		s.Emit(1, forestall.Event{Type: "newest", Group: "shop", Severity: "info"})
		time.Sleep(time.Second)
		cancel()
		if r := <-done; r.code != 0 || strings.Count(r.out, "\n") != 3 || strings.Count(r.out, `"new"`) != 2 || strings.Count(r.out, `"newest"`) != 1 {
			t.Errorf("exit %d: %s %s", r.code, r.out, r.err)
		}
	})
}

// nobody runs a command line against servers that are not there.
func nobody(t *testing.T, dial func(context.Context, string) (net.Conn, error), args ...string) result {
	var out, errs bytes.Buffer
	code := run(t.Context(), cli.System{
		In: strings.NewReader(""), Out: &out, Err: &errs,
		Getenv: func(k string) string { return map[string]string{"FORESTALL_ADDR": "10.0.0.1:7400,10.0.0.2:7400"}[k] },
		Dial: func(c client.Context, retried func(string, error)) (*client.Client, error) {
			return client.Dial(client.Config{Addresses: c.Addresses, TLS: &tls.Config{MinVersion: tls.VersionTLS13}, Retried: retried, Options: []grpc.DialOption{grpc.WithContextDialer(dial)}})
		},
	}, args)
	return result{code, out.String(), errs.String()}
}

func TestServersThatAreNotThereAreNamedOnceWithTheRemedy(t *testing.T) {
	refused := func(context.Context, string) (net.Conn, error) { return nil, errors.New("connection refused") }
	silence := func(ctx context.Context, _ string) (net.Conn, error) { <-ctx.Done(); return nil, ctx.Err() }
	for _, c := range []struct {
		name string
		dial func(context.Context, string) (net.Conn, error)
		args []string
		code int
		want string
	}{
		{"read", refused, []string{"group", "list"}, 6, "forestall group list: cannot reach a server at 10.0.0.1:7400, 10.0.0.2:7400: connection refused\n" +
			"  try: check that the servers are running and that --addr (FORESTALL_ADDR) is correct; for certificate errors, check --cacert, --cert and --key\n  retry: safe, nothing was done\n"},
		{"write", refused, []string{"pause", "on", "fleet", "--reason", "x"}, 6, "forestall pause on: cannot reach a server at 10.0.0.1:7400, 10.0.0.2:7400: connection refused\n" +
			"  try: check that the servers are running and that --addr (FORESTALL_ADDR) is correct; for certificate errors, check --cacert, --cert and --key\n  retry: check first; the request may have taken effect\n"},
		{"slow read", silence, []string{"status", "--timeout", "2s"}, 6, "forestall status: no response within 2s from 10.0.0.1:7400, 10.0.0.2:7400\n" +
			"  try: check that the servers are running and that --addr (FORESTALL_ADDR) is correct; for certificate errors, check --cacert, --cert and --key\n  retry: safe, nothing was done\n"},
		{"slow write", silence, []string{"pause", "off", "fleet", "--timeout", "2s"}, 5, "forestall pause off: no response within 2s from 10.0.0.1:7400, 10.0.0.2:7400\n" +
			"  try: check whether the request took effect: forestall operation list, forestall events\n  retry: check first; the request may have taken effect\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := nobody(t, c.dial, c.args...)
				if d := cmp.Diff(c.want, r.err); d != "" || r.code != c.code {
					t.Errorf("exit %d, want %d: %s", r.code, c.code, d)
				}
			})
		})
	}
}

func TestAnElectionIsToldInOneLine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := shop(t)
		s.LoseLeader(true)
		if r := runCLI(t.Context(), s, admin, "", false, "group", "list"); r.code != 6 || strings.Count(r.err, "retrying") != 1 {
			t.Errorf("exit %d: %s", r.code, r.err)
		}
	})
}

func TestListsInJSONAreThereWhenTheyAreEmpty(t *testing.T) {
	for what, args := range map[string][]string{
		"groups": {"group", "list"}, "operations": {"operation", "list"}, "nodes": {"node", "list"}, "tokens": {"token", "list"}, "events": {"events"},
		"holds": {"pause", "list"}, "storms": {"storm", "list"}, "alerts": {"status"}, "decisions": {"plan"}, "environments": {"environment", "list"},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := runCLI(t.Context(), fakeapi.Serve(t), admin, "", false, append(args, "-o", "json")...)
			if r.code != 0 || !strings.Contains(r.out, `"`+what+`": []`) {
				t.Errorf("%v: exit %d: %s%s", args, r.code, r.out, r.err)
			}
		})
	}
}

func TestAWatchThatIsNoScreenIsLinesOfWhatChanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := shop(t)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan result)
		go func() { done <- runCLI(ctx, s, admin, "", false, "status", "--watch") }()
		time.Sleep(3 * time.Second)
		s.Emit(1, forestall.Event{Type: "nothing.to.see", Severity: "info"})
		time.Sleep(3 * time.Second)
		if r := runCLI(t.Context(), s, admin, "", false, "pause", "on", "group", "shop", "--reason", "release"); r.code != 0 {
			t.Error(r.err)
		}
		s.Emit(1, forestall.Event{Type: "hold.set", Severity: "info"})
		time.Sleep(3 * time.Second)
		cancel()
		r := <-done
		golden(t, "status-watch", r.out)
		if r.code != 0 {
			t.Errorf("exit %d: %s", r.code, r.err)
		}
		ctx, cancel = context.WithCancel(t.Context())
		go func() { done <- runCLI(ctx, s, admin, "", false, "group", "list", "--watch", "-o", "json") }()
		time.Sleep(2 * time.Second)
		cancel()
		if r := <-done; strings.Count(r.out, "\n") == 0 || strings.Contains(r.out, "\n ") {
			t.Errorf("objects are not one a line: %s", r.out)
		}
	})
}

func TestAFileThatFailsHalfwaySaysWhatWasDone(t *testing.T) {
	file := filepath.Join(t.TempDir(), "all.yaml")
	group := func(id, home string) string {
		return "---\nschema: forestall.group/v1\nid: " + id + "\nkind: service\ndriver: process\nwriter_policy: multi\nhome: " + home + "\nprocess: {command: [shop]}\n"
	}
	text := group("a", "east") + group("b", "moon") + group("c", "east") + "---\nschema: forestall.environment/v1\nid: east\nfailure_domain: [eu]\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	synctest.Test(t, func(t *testing.T) {
		r := runCLI(t.Context(), fakeapi.Serve(t), admin, "", false, "group", "apply", "-f", file)
		want := "forestall group apply: group b: invalid: home: moon: use an existing environment, such as east\n  applied: environment east, group a\n  failed: group b\n  skipped: group c\n"
		if r.code != 2 || r.err != want {
			t.Errorf("exit %d: %s", r.code, cmp.Diff(want, r.err))
		}
	})
}

func TestTheShellCompletesWhatIsThere(t *testing.T) {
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

func TestTheVersionHasTheFormThatIsAskedFor(t *testing.T) {
	for form, want := range map[string]string{"json": "{\n  \"version\": \"", "yaml": "---\nversion: "} {
		if r := runCLI(t.Context(), nil, admin, "", false, "version", "-o", form); r.code != 0 || !strings.HasPrefix(r.out, want) {
			t.Errorf("%s: exit %d: %s%s", form, r.code, r.out, r.err)
		}
	}
}

func TestPreflightSaysHowItWentByItsExitCode(t *testing.T) {
	dir := t.TempDir()
	plain := filepath.Join(dir, "plain.yaml")
	if err := os.WriteFile(plain, []byte("schema: forestall.environment/v1\nid: east\nfailure_domain: [eu, east]\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		code int
		said string // in what it says
		args []string
	}{
		{cli.ExitOK, "ALTER ROLE ops LOGIN REPLICATION NOSUPERUSER", []string{"--sql", "--role", "ops"}},
		{cli.ExitUsage, "--role", []string{"--sql", "--role", `x"; DROP`}},
		{cli.ExitUsage, "--max-slot-wal", []string{"--max-slot-wal", "much"}},
		{cli.ExitUsage, "connection settings", []string{"--conninfo", "=="}},
		{cli.ExitUsage, "postgres.adopt", []string{"-f", plain}},
		{cli.ExitFailed, "sudo -u postgres", []string{"--conninfo", "host=" + dir}},
	} {
		var out, errs bytes.Buffer
		code := run(t.Context(), cli.System{In: strings.NewReader(""), Out: &out, Err: &errs, Getenv: func(string) string { return "" }}, append([]string{"preflight", "postgres"}, c.args...))
		if code != c.code || !strings.Contains(out.String()+errs.String(), c.said) {
			t.Errorf("%q: exit %d, want %d: %s%s", c.args, code, c.code, out.String(), errs.String())
		}
	}
}
