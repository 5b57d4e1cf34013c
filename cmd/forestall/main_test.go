package main

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/spf13/cobra"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/test/fakeapi"
)

var update = flag.Bool("update", false, "write the golden files anew")

// shop is a cluster with one group that is about to move.
func shop(t *testing.T) *fakeapi.Server {
	s := fakeapi.Serve(t)
	now := time.Now().UTC()
	east := forestall.Resource{
		ID: "shop-east-1", Group: "shop", Node: "node-1", Environment: "east", Role: forestall.RoleServing, Health: forestall.HealthDegraded, Phase: forestall.Steady,
		Address: "10.0.0.1:8080", Reason: "3 of 5 scores over 40", Index: 9,
	}
	west := forestall.Resource{
		ID: "shop-west-1", Group: "shop", Node: "node-2", Environment: "west", Role: forestall.RoleStandby, Tier: forestall.Hot, Health: forestall.Healthy, Phase: forestall.Steady,
		Address: "10.0.0.2:8080", ReadyAt: now.Add(-30 * time.Second), Index: 9,
	}
	minutes := func(n float64) forestall.Duration { return forestall.Duration(n * float64(time.Minute)) }
	s.Put(
		forestall.Environment{ID: "east", FailureDomain: []string{"eu", "fra"}, Capacity: 8, HourlyCost: 120, Index: 3},
		forestall.Environment{ID: "west", FailureDomain: []string{"eu", "ams"}, Index: 4},
		forestall.Node{ID: "node-1", Environment: "east", Address: "10.0.0.1", Slots: 4, Version: "v1"},
		east, west,
		forestall.Group{
			Spec:  forestall.GroupSpec{Schema: forestall.SchemaGroup, ID: "shop", Kind: forestall.Service, Driver: "process", WriterPolicy: forestall.Multi, Home: "east"},
			Epoch: 2, Index: 7, LastDecision: "d-9",
			Route: forestall.Route{Group: "shop", Version: 4, Listen: forestall.ListenSpec{Address: "127.0.0.1:7000"}, Endpoints: []forestall.Endpoint{
				{Resource: "shop-east-1", Address: "10.0.0.1:8080", Weight: 100}, {Resource: "shop-west-1", Address: "10.0.0.2:8080"},
			}},
		},
		forestall.FailureScore{
			Resource: "shop-east-1", Percent: 83, Horizon: minutes(10), Cause: forestall.CauseHost, Confidence: 0.9, Model: "service-1", At: now,
			Why: []forestall.Contribution{
				{Signal: "memory.forecast", Percent: 61.5, Cause: forestall.CauseHost, Reason: "256 MiB reached in 4m (3m to 6m)"},
				{Signal: "latency.level", Percent: 21.5, Cause: forestall.CauseHost, Reason: "p99 410 ms, usual 45 ms"},
			},
			ToFailure: &forestall.Forecast{Median: minutes(4), Lower: minutes(3), Upper: minutes(6), Horizon: minutes(10), Probability: 0.83},
			Shadow:    &forestall.ShadowScore{Model: "learned/1", Known: true, Percent: 12.5, Reason: "memory data 240 MiB, usually 90 MiB"},
		},
		forestall.Decision{
			ID: "d-9", Group: "shop", At: now, Planner: "plan-1", Autonomy: forestall.Auto, Class: "cooling_down", Reason: "score 83 >= activate 80, but the group moved 12m ago", Waited: 41,
			Benefit: 80_000, Cost: 1_000,
			Guards: []forestall.Guard{
				{Name: "fresh", OK: true, Value: "0.8s old", Limit: "5s"},
				{Name: "cool_down", OK: false, Value: "12m since the last hop", Limit: "1h", Lifts: "48m more"},
			},
		},
		forestall.Storm{Environment: "west", Reason: "4 of 10 silent at once", Since: now.Add(-time.Minute)},
		rpc.JudgedModel{
			Model: forestall.Model{Version: "baseline/1", Standing: forestall.ModelActive, Origin: "release v1", Since: now.Add(-90 * 24 * time.Hour)},
			Tally: forestall.Tally{Alarms: 9, True: 6, False: 2, Open: 1, Precision: 0.75, Least: 0.41, Most: 0.93, Failures: 8, Foretold: 6},
		},
		rpc.JudgedModel{
			Model:  forestall.Model{Version: "learned/a1b2c3d4", Standing: forestall.ModelShadow, Trained: "13 labelled series of vm", Origin: "release v1", Since: now.Add(-90 * 24 * time.Hour)},
			Tally:  forestall.Tally{Alarms: 4, True: 3, Precision: 1, Least: 0.44, Most: 1, Failures: 8, Foretold: 3},
			Acting: forestall.Tally{Alarms: 9, True: 6, False: 2, Open: 1, Precision: 0.75, Least: 0.41, Most: 0.93, Failures: 8, Foretold: 6},
			Lacks:  "the end of 3 of its alarms is known, and it takes 20",
		},
		forestall.Alarm{
			ID: "shop-east-1-alarm-1", Group: "shop", Resource: "shop-east-1", At: now.Add(-2 * time.Minute), By: []string{"baseline/1", "learned/a1b2c3d4"},
			Reason: "baseline/1 says 61.0 %: 256 MiB reached in 4m; learned/a1b2c3d4 says 71.0 %",
		},
		forestall.Alarm{
			ID: "shop-east-1-failure-2", Group: "shop", Resource: "shop-east-1", At: now.Add(-time.Hour), Reason: "no model had foretold it",
			Outcome: &forestall.Outcome{Label: forestall.Verified, Reason: "shop-east-1 failed: its process set is gone", At: now.Add(-time.Hour)},
		},
	)
	s.Offered("shop", "node-1", "node-3")
	return s
}

// result is what a command line did.
type result struct {
	code     int
	out, err string
}

// runCLI runs one command line as a person with access would.
func runCLI(ctx context.Context, s *fakeapi.Server, identity, stdin string, asks bool, args ...string) result {
	var out, errs bytes.Buffer
	code := run(ctx, cli.System{
		In: strings.NewReader(stdin), Out: &out, Err: &errs, Getenv: func(string) string { return "" }, Interactive: asks,
		Dial: func(_ client.Context, retried func(string, error)) (*client.Client, error) {
			return s.Dial(identity, retried)
		},
	}, args)
	return result{code, out.String(), errs.String()}
}

const admin = "operator/ada/admin"

func TestWhatPeopleSee(t *testing.T) {
	for name, args := range map[string][]string{
		"status": {"status"}, "group-list": {"group", "list"}, "group-list-json": {"group", "list", "-o", "json"}, "group-describe": {"group", "describe", "shop"},
		"explain": {"explain", "shop"}, "explain-yaml": {"explain", "d-9", "-o", "yaml"}, "plan": {"plan", "shop"}, "resource-list": {"resource", "list"},
		"resource-describe": {"resource", "describe", "shop-east-1"}, "environment-list": {"environment", "list"}, "node-list": {"node", "list"},
		"server-list": {"server", "list"}, "storm-list": {"storm", "list"}, "model-list": {"model", "list"}, "model-describe": {"model", "describe", "a1b2c3d4"}, "node-describe": {"node", "describe", "node-1"}, "delete-stop-dry": {"group", "delete", "shop", "--stop", "--dry-run"}, "release-dry": {"group", "release", "shop", "--stop-standbys", "--dry-run"},
		"pause-on-dry": {"pause", "on", "group", "shop", "--reason", "release", "--for", "1h", "--dry-run"}, "switchover-dry": {"group", "switchover", "shop", "--dry-run"},
		"config-default": {"config", "default"}, "pause-on": {"pause", "on", "group", "shop", "--reason", "release", "--for", "1h"},
		"help": {"--help"}, "older-forms": {"help", "older-forms"}, "automation-status": {"automation", "status"},
		"token-create": {"token", "create", "--environment", "west"}, "apply": {"group", "apply", "-f", "testdata/shop.yaml"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := runCLI(t.Context(), shop(t), admin, "", false, args...)
				if r.code != 0 {
					t.Errorf("exit %d: %s", r.code, r.err)
				}
				golden(t, name, r.out)
			})
		})
	}
}

func golden(t *testing.T, name, got string) {
	t.Helper()
	path := filepath.Join("testdata", name+".golden")
	if *update {
		if err := os.WriteFile(path, []byte(got), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(string(want), got); d != "" {
		t.Errorf("differs from %s (go test -update writes it anew):\n%s", path, d)
	}
}

func TestExitCodesAndWhatToTry(t *testing.T) {
	bad := filepath.Join(t.TempDir(), "bad.yaml")
	if err := os.WriteFile(bad, []byte("schema: forestall.group/v1\nid: shop\nkind: service\ndriver: process\nhome: east\npolicy: {activate: 140, activte: 80}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		args  []string
		who   string
		setup func(*fakeapi.Server)
		code  int
		says  []string
	}{
		{args: []string{"group", "list", "--colour"}, code: 2, says: []string{"unknown flag"}},
		{args: []string{"group", "lsit"}, code: 2, says: []string{`unknown command "lsit"`, "did you mean list"}},
		{args: []string{"switchover", "shop"}, code: 2, says: []string{"did you mean forestall group switchover?"}},
		{args: []string{"get", "groups"}, code: 2, says: []string{"did you mean forestall group list?"}},
		{args: []string{"describe", "node", "node-1"}, code: 2, says: []string{"did you mean forestall node describe?"}},
		{args: []string{"list"}, code: 2, says: []string{`unknown command "list"`}},
		{args: []string{"group", "standby", "remove", "shop", "shop-west-1", "--from", "shop-west-1", "--yes"}, code: 2, says: []string{"once"}},
		{args: []string{"node", "describe", "node-9"}, code: 3, says: []string{"try: forestall node list\n"}},
		{args: []string{"resource", "list", "--node", "node-9"}, code: 3, says: []string{"node-9"}},
		{args: []string{"group", "switchover", "shop", "--to", "shop-moon-1", "--dry-run"}, code: 3, says: []string{`resource "shop-moon-1" of group shop`}},
		{args: []string{"group", "switchover", "shop", "--to", "shop-moon-1", "--yes"}, code: 3, says: []string{`resource "shop-moon-1" of group shop`}},
		{args: []string{"grup"}, code: 2, says: []string{`unknown command "grup"`}},
		{args: []string{"group", "describe"}, code: 2, says: []string{"accepts 1 arg", "describe GROUP"}},
		{args: []string{"status", "-o", "xml"}, code: 2, says: []string{"table, json or yaml"}},
		{args: []string{"status", "extra"}, code: 2},
		{args: []string{"status", "--timeout", "0s"}, code: 2, says: []string{"--timeout 0s", "20s"}},
		{args: []string{"plan", "pay", "-f", "testdata/shop.yaml"}, code: 2, says: []string{"one group document"}},
		{args: []string{"plan", "pay", "-f", "testdata/shop-alone.yaml"}, code: 2, says: []string{"plan pay", "defines group shop"}},
		{args: []string{"events", "--since", "soon"}, code: 2, says: []string{"--since soon", "10m"}},
		{args: []string{"events", "--since", "10m", "--after", "3"}, code: 2, says: []string{"cannot be combined"}},
		{args: []string{"group", "release", "shop", "--stop-standbys", "--as-is"}, code: 2, says: []string{"either"}},
		{args: []string{"group", "apply"}, code: 2, says: []string{"-f FILE"}},
		{args: []string{"group", "apply", "-f", "none.yaml"}, code: 2, says: []string{"none.yaml"}},
		{args: []string{"group", "apply", "-f", bad}, code: 2, says: []string{"bad.yaml", "activate", "activte"}},
		{args: []string{"config", "validate", bad}, code: 2, says: []string{"line 6"}},
		{args: []string{"config", "schema", "node"}, code: 2},
		{args: []string{"pause", "on", "--reason", "x"}, code: 2, says: []string{"specify a scope: fleet, or one of environment"}},
		{args: []string{"pause", "on", "shop", "--reason", "x"}, code: 2, says: []string{"specify a scope"}},
		{args: []string{"pause", "on", "group", "--reason", "x"}, code: 2, says: []string{"group: this scope takes one name"}},
		{args: []string{"pause", "on", "fleet", "shop", "--reason", "x"}, code: 2, says: []string{"fleet shop: this scope takes no name"}},
		{args: []string{"maintenance", "start", "group", "shop", "--drain", "--reason", "x"}, code: 2, says: []string{"does not apply to the group shop"}},
		{args: []string{"maintenance", "start", "nod", "node-1", "--reason", "x"}, code: 2, says: []string{"specify a scope"}},
		{args: []string{"pause", "on", "fleet"}, code: 2, says: []string{"--reason"}},
		{args: []string{"group", "redirect", "shop", "a=x", "--yes"}, code: 2, says: []string{"a=x", "RESOURCE=PERCENT"}},
		{args: []string{"group", "redirect", "shop", "shop-east-1=60", "--yes"}, code: 2, says: []string{"60 in total", "sum to 100"}},
		{args: []string{"group", "redirect", "shop", "--yes"}, code: 2, says: []string{"at least 2"}},
		{args: []string{"group", "redirect", "shop", "shop-east-1=60", "shop-west-1=60", "--yes"}, code: 2, says: []string{"sum to 100"}},
		{args: []string{"group", "delete", "shop"}, code: 2, says: []string{"--yes"}},
		{args: []string{"group", "describe", "shoop"}, code: 3, says: []string{`"shoop"`, "try: forestall group list\n", "will not help"}},
		{args: []string{"operation", "show", "op-0"}, code: 3, says: []string{"forestall operation show: operation \"op-0\"", "try: forestall operation list\n"}},
		{args: []string{"operation", "watch", "op-0"}, code: 3, says: []string{"forestall operation watch: operation \"op-0\"", "try: forestall operation list\n"}},
		{args: []string{"maintenance", "stop", "node", "node-1"}, code: 3, says: []string{"try: forestall automation status\n"}},
		{args: []string{"maintenance", "off", "node", "node-1"}, code: 3, says: []string{"try: forestall automation status\n"}},
		{args: []string{"show", "operation", "op-1"}, code: 2, says: []string{"did you mean forestall operation describe?"}},
		{args: []string{"get", "pauses"}, code: 2, says: []string{"did you mean forestall automation status?"}},
		{args: []string{"node", "remove", "node-9", "--yes"}, code: 3, says: []string{"forestall node remove: node \"node-9\"", "try: forestall node list\n"}},
		{args: []string{"token", "revoke", "0", "--yes"}, code: 3, says: []string{"try: forestall token list\n"}},
		{args: []string{"events", "--group", "shoop"}, code: 3, says: []string{"try: forestall group list\n"}},
		{args: []string{"events", "--group", "shoop", "--since", "1h"}, code: 3},
		{args: []string{"events", "--group", "shoop", "--watch"}, code: 3},
		{args: []string{"operation", "list", "--group", "shoop"}, code: 3},
		{args: []string{"resource", "list", "--group", "shoop"}, code: 3},
		{args: []string{"operation", "cancel", "op-1"}, setup: func(s *fakeapi.Server) {
			s.Put(forestall.Operation{ID: "op-1", Group: "shop", State: forestall.Succeeded})
		}, code: 4, says: []string{"op-1", "already ended", "succeeded"}},
		{args: []string{"group", "delete", "shop", "--yes"}, code: 4, says: []string{"guard resources", "--stop", "forestall group release shop"}},
		{args: []string{"environment", "delete", "east", "--yes"}, code: 4, says: []string{"still contains node node-1", "safety"}},
		{args: []string{"group", "drill", "shop"}, setup: func(s *fakeapi.Server) {
			s.Put(forestall.Resource{ID: "shop-west-1", Group: "shop", Role: forestall.RoleNone, Phase: forestall.Steady})
		}, code: 4, says: []string{"guard destination", "try: forestall group drill shop --dry-run shows every guard"}},
		{args: []string{"group", "drill", "shop"}, setup: func(s *fakeapi.Server) {
			s.Put(forestall.Operation{ID: "op-1", Kind: forestall.Switchover, Group: "shop", State: forestall.Running})
		}, code: 4, says: []string{"op-1", "operation list", "retry: safe"}},
		{args: []string{"pause", "on", "fleet", "--reason", "x"}, setup: func(s *fakeapi.Server) {
			e := forestall.ErrOutcomeUnknown
			s.FailNext(e, e, e, e, e)
		}, code: 5, says: []string{"check whether the request took effect", "check first"}},
		{args: []string{"group", "list"}, setup: func(s *fakeapi.Server) { s.LoseLeader(true) }, code: 6, says: []string{"no leader", "server list", "--consistency stale", "retry: safe"}},
		{args: []string{"plan", "shop"}, setup: func(s *fakeapi.Server) { s.LoseLeader(true) }, code: 6, says: []string{"connected to each other\n  retry"}},
		{args: []string{"status"}, setup: func(s *fakeapi.Server) { s.LoseLeader(true) }, code: 6, says: []string{"no leader"}},
		{args: []string{"model", "promote", "a1b2c3d4"}, code: 4, says: []string{"learned/a1b2c3d4", "it takes 20"}},
		{args: []string{"model", "describe", "x"}, code: 3, says: []string{"try: forestall model list\n"}},
		{args: []string{"group", "list"}, who: "agent/node-1", code: 1, says: []string{"not permitted", "--cert"}},
	} {
		t.Run(strings.Join(c.args, " "), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := shop(t)
				if c.setup != nil {
					c.setup(s)
				}
				who := c.who
				if who == "" {
					who = admin
				}
				r := runCLI(t.Context(), s, who, "", false, c.args...)
				if r.code != c.code {
					t.Errorf("exit %d, want %d: %s", r.code, c.code, r.err)
				}
				if !strings.Contains("\n"+r.err, "\nforestall") || strings.Contains(r.err, "rpc error") {
					t.Errorf("stderr: %s", r.err)
				}
				for _, s := range c.says {
					if !strings.Contains(r.err, s) {
						t.Errorf("stderr does not say %q: %s", s, r.err)
					}
				}
			})
		})
	}
}

// advance moves the one operation on, a step a second, to its end.
func advance(s *fakeapi.Server, id forestall.OperationID) {
	time.Sleep(time.Second)
	s.Advance(id, "claimed shop-west-1", "activate")
	time.Sleep(2 * time.Second)
	s.Advance(id, "probe answered in 3 ms", "ramp")
	time.Sleep(3 * time.Second)
	s.Advance(id, "100 % there", "")
}

func TestASwitchoverIsFollowedToItsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := shop(t)
		done := make(chan result)
		go func() {
			done <- runCLI(t.Context(), s, admin, "", false, "group", "switchover", "shop", "--yes", "--reason", "disk looks bad")
		}()
		advance(s, "op-11")
		r := <-done
		if r.code != 0 {
			t.Fatalf("exit %d: %s", r.code, r.err)
		}
		golden(t, "switchover", "stdout\n"+r.out+"stderr\n"+r.err)
	})
}

func TestWhoLooksAtNightFindsWhatWasDoneWhyAndTheWayBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := shop(t)
		look := func(verb string, words ...string) {
			t.Helper()
			r := runCLI(t.Context(), s, admin, "", false, "group", verb, "shop")
			for _, w := range words {
				if !strings.Contains(r.out, w) {
					t.Errorf("%s does not say %q: %s", verb, w, r.out)
				}
			}
		}
		runCLI(t.Context(), s, admin, "", false, "group", "switchover", "shop", "--from", "shop-east-1", "--yes", "--detach", "--reason", "disk looks bad").expect(t, 0)
		look("explain", "to cancel     forestall operation cancel op-11")
		look("describe", "to cancel op-11: forestall operation cancel op-11")
		runCLI(t.Context(), s, admin, "", false, "kill-switch", "on", "fleet", "--yes", "--reason", "stop").expect(t, 0, "op-11 was started by ada and continues; to cancel it: forestall operation cancel op-11")
		advance(s, "op-11")
		back := "to revert op-11: forestall group standby add shop --environment east, then forestall group switchover shop\n"
		look("explain", "op-11      succeeded  0s ago  ada  disk looks bad", back)
		look("describe", back)
		s.Put(forestall.Resource{ID: "shop-east-2", Group: "shop", Environment: "east", Role: forestall.RoleStandby, Phase: forestall.Steady})
		look("describe", "to revert op-11: forestall group switchover shop --to shop-east-2\n")
	})
}

func TestCtrlCLeavesTheOperationRunningAndSaysHowToGoOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := shop(t)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan result)
		go func() { done <- runCLI(ctx, s, admin, "", false, "group", "switchover", "shop", "--yes") }()
		time.Sleep(time.Second)
		cancel()
		if r := <-done; r.code != 5 || !strings.Contains(r.err, "forestall operation watch op-11") || !strings.Contains(r.err, "forestall operation cancel op-11") || r.out != "" {
			t.Errorf("exit %d: %q %q", r.code, r.out, r.err)
		}
		go func() {
			done <- runCLI(t.Context(), s, admin, "", false, "operation", "watch", "op-11", "--timeout", "2h")
		}()
		advance(s, "op-11")
		if r := <-done; r.code != 0 || !strings.Contains(r.out, "succeeded") || !strings.Contains(r.err, "activate") {
			t.Errorf("exit %d: %q %q", r.code, r.out, r.err)
		}
	})
}

// shopFor is shop, with a failed active instance if args is a failover.
func shopFor(t *testing.T, args []string) *fakeapi.Server {
	s := shop(t)
	if args[1] == "failover" {
		s.Put(forestall.Resource{ID: "shop-east-1", Group: "shop", Role: forestall.RoleServing, Health: forestall.HealthFailed, Phase: forestall.Steady})
	}
	return s
}

func TestNothingIsDisturbedUnlessConfirmed(t *testing.T) {
	for _, args := range [][]string{
		{"group", "delete", "shop"},
		{"group", "delete", "shop", "--stop", "--detach"},
		{"group", "release", "shop", "--as-is"},
		{"group", "release", "shop", "--detach"},
		{"group", "switchover", "shop", "--detach"},
		{"group", "failover", "shop", "--detach"},
		{"group", "failback", "shop", "--detach"},
		{"group", "redirect", "shop", "shop-east-1=50", "shop-west-1=50", "--detach"},
		{"node", "remove", "node-1"},
		{"server", "transfer"},
		{"kill-switch", "on", "fleet", "--reason", "x"},
		{"environment", "delete", "west"},
	} {
		for answer, want := range map[string]int{"y\n": 1, "yes\n": 1, "n\n": 0, "\n": 0, "": 0, "Nope\n": 0} {
			synctest.Test(t, func(t *testing.T) {
				s := shopFor(t, args)
				r := runCLI(t.Context(), s, admin, answer, true, args...)
				n := 0
				for _, w := range s.Writes() {
					if !w.ValidateOnly { // a look at the guards comes before the question
						n++
					}
				}
				if n != want {
					t.Errorf("%v, answered %q: %d writes, want %d: %s", args, answer, n, want, r.err)
				}
				if !strings.Contains(r.err, "? [y/N] ") {
					t.Errorf("%v did not ask: %s", args, r.err)
				}
			})
		}
	}
}

func TestADryRunChangesNothing(t *testing.T) {
	for _, args := range [][]string{
		{"group", "apply", "-f", "testdata/shop.yaml", "--dry-run"},
		{"group", "release", "shop", "--dry-run"},
		{"group", "delete", "shop", "--stop", "--dry-run"},
		{"group", "failover", "shop", "--dry-run"},
		{"environment", "apply", "north", "--failure-domain", "eu", "--dry-run"},
		{"pause", "on", "fleet", "--reason", "x", "--dry-run"},
		{"operation", "approve", "op-1", "--dry-run"},
		{"model", "add", "testdata/shop.yaml", "--dry-run"},
		{"model", "demote", "a1b2c3d4", "--dry-run"},
		{"operation", "cancel", "op-1", "--dry-run"},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := shopFor(t, args)
			if args[0] == "operation" {
				s.Put(forestall.Operation{ID: "op-1", Kind: forestall.Switchover, Group: "shop", Decision: "d-9", State: forestall.AwaitingApproval})
			}
			if r := runCLI(t.Context(), s, admin, "", false, args...); r.code != 0 {
				t.Errorf("%v: exit %d: %s", args, r.code, r.err)
			}
			for _, w := range s.Writes() {
				if !w.ValidateOnly {
					t.Errorf("%v wrote", args)
				}
			}
		})
	}
}

func TestEveryWriteOfThisCommandCanBeRepeatedByItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := shop(t)
		s.FailNext(forestall.ErrOutcomeUnknown)
		r := runCLI(t.Context(), s, admin, "", false, "pause", "on", "fleet", "--reason", "x")
		w := s.Writes()
		if r.code != 0 || len(w) != 2 || w[0].RequestID == "" || w[0].RequestID != w[1].RequestID {
			t.Errorf("exit %d, writes %+v: %s", r.code, w, r.err)
		}
	})
}

func TestAFileIsAppliedEnvironmentsFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := fakeapi.Serve(t) // has no environment: the group needs those of the file
		r := runCLI(t.Context(), s, admin, "", false, "group", "apply", "-f", "testdata/shop.yaml")
		if r.code != 0 {
			t.Errorf("exit %d: %s", r.code, r.err)
		}
	})
}

func TestAWatchShowsAgainAfterEachChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := shop(t)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan result)
		go func() { done <- runCLI(ctx, s, admin, "", false, "environment", "list") }()
		<-done
		go func() { done <- runCLI(ctx, s, admin, "", false, "group", "list", "--watch") }()
		time.Sleep(3 * time.Second) // its first score comes at once
		s.Put(forestall.Group{Spec: forestall.GroupSpec{ID: "pay", Kind: forestall.Service, Home: "east"}})
		s.Emit(1, forestall.Event{Type: "group.changed", Group: "pay", Severity: "info"})
		time.Sleep(3 * time.Second)
		cancel()
		if r := <-done; r.code != 0 || strings.Count(r.out, "pay ") != 1 || !strings.Contains(r.out, "shop ") {
			t.Errorf("exit %d: %s %s", r.code, r.out, r.err)
		}
	})
}

func TestEventsAreLinesAndJSONLines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := shop(t)
		s.Emit(2, forestall.Event{Type: "resource.health", Group: "shop", Resource: "shop-east-1", Message: "degraded: 3 of 5 scores over 40", Severity: "warning"})
		golden(t, "events", runCLI(t.Context(), s, admin, "", false, "events").out)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan result)
		go func() { done <- runCLI(ctx, s, admin, "", false, "events", "--watch", "--after", "11.0", "-o", "json") }()
		time.Sleep(time.Second)
		s.Emit(1, forestall.Event{Type: "route.changed", Group: "shop", Message: "50 %", Severity: "info"})
		time.Sleep(time.Second)
		cancel()
		r := <-done
		if lines := strings.Split(strings.TrimSpace(r.out), "\n"); r.code != 0 || len(lines) != 2 || !strings.Contains(lines[0], `"seq":1`) || !strings.Contains(lines[1], `"route.changed"`) {
			t.Errorf("exit %d: %q %s", r.code, r.out, r.err)
		}
	})
}

func TestEveryCommandHasAnExampleThatParses(t *testing.T) {
	tree := rootCommand(&cli.Env{})
	var each func(*cobra.Command)
	each = func(c *cobra.Command) {
		if c.Short == "" || c.Example == "" && !c.IsAdditionalHelpTopicCommand() {
			t.Errorf("%s has no description or no example", c.CommandPath())
		}
		for line := range strings.Lines(c.Example) {
			line, _, _ = strings.Cut(strings.TrimSpace(line), " > ")
			if strings.Contains(line, "<(") {
				continue // a shell's own
			}
			words := strings.Fields(strings.TrimPrefix(line, "forestall "))
			found, rest, err := rootCommand(&cli.Env{}).Find(words)
			if err != nil || !strings.HasPrefix(line, "forestall ") || (found.CommandPath() != c.CommandPath() && !c.HasSubCommands() && c.Name() != "explain") {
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
