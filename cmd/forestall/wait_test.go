package main

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
)

func TestNoCommandWaitsForever(t *testing.T) {
	for _, line := range []string{
		"group delete shop --stop", "group release shop", "group switchover shop", "group restart shop",
	} {
		for name, c := range map[string]struct {
			loseLeader bool
			code       int
			after      time.Duration
			stderr     string
		}{
			"no leader":   {true, cli.ExitNoLeader, cli.ServerWait, "no leader was reachable for 1m"},
			"no progress": {false, cli.ExitRunning, cli.ProgressWait, "after 5m without progress"},
		} {
			t.Run(line+"/"+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s, began := shop(t), time.Now()
					time.AfterFunc(time.Second, func() { s.LoseLeader(c.loseLeader) })
					runCLI(t.Context(), s, admin, "", false, strings.Fields(line+" --yes")...).expect(t, c.code, c.stderr, "elapsed)")
					if took := time.Since(began); took < c.after || took > c.after+10*time.Second {
						t.Errorf("gave up after %s, want %s", took, c.after)
					}
				})
			})
		}
	}
}

func TestOnlyProgressExtendsCommandWaitDeadline(t *testing.T) {
	for status, want := range map[string]time.Duration{
		"copied %d %%":                  19*time.Minute + cli.ProgressWait,
		"last report %dm3.5s ago":       cli.ProgressWait,
		"epoch %d is granted for retry": cli.ProgressWait,
	} {
		synctest.Test(t, func(t *testing.T) {
			s, began := shop(t), time.Now()
			id := strings.Fields(runCLI(t.Context(), s, admin, "", false, "group", "switchover", "shop", "--yes", "--detach").out)[1]
			for minute := range 20 {
				defer time.AfterFunc(time.Duration(minute)*time.Minute, func() { s.Waits(forestall.OperationID(id), fmt.Sprintf(status, minute)) }).Stop()
			}
			runCLI(t.Context(), s, admin, "", false, "operation", "watch", id).expect(t, cli.ExitRunning, "without progress")
			if took := time.Since(began).Round(time.Minute); took != want {
				t.Errorf("%q: gave up after %s, want %s", status, took, want)
			}
		})
	}
}

func TestTimeoutFlagLimitsWaitForOperation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := shop(t)
		done := make(chan result)
		go func() {
			done <- runCLI(t.Context(), s, admin, "", false, "group", "restart", "shop", "--yes", "--timeout", "10s")
		}()
		time.Sleep(time.Second)
		s.Waits("op-11", "the agent of node-1")
		(<-done).expect(t, 5, "op-11 has not finished after 10s", "claim: the agent of node-1", "to keep watching: forestall operation watch op-11")
		runCLI(t.Context(), s, admin, "", false, "operation", "watch", "op-11", "--timeout", "1m").expect(t, 5, "after 1m")
		s.Waits("op-11", "")
		runCLI(t.Context(), s, admin, "", false, "operation", "watch", "op-11", "--timeout", "1s").expect(t, 5, "claim: in progress")
		go func() {
			done <- runCLI(t.Context(), s, admin, "", false, "operation", "watch", "op-11", "--timeout", "2h")
		}()
		time.Sleep(time.Hour) // an explicit timeout replaces the limit on progress
		advance(s, "op-11")
		(<-done).expect(t, 0)
	})
	synctest.Test(t, func(t *testing.T) {
		runCLI(t.Context(), shop(t), admin, "", false, "group", "delete", "shop", "--stop", "--yes", "--timeout", "5s").expect(t, 5, "not deleted after 5s", "shop-east-1 is Degraded")
	})
}

func TestApplyWaitsOnlyForWhatCanStillChange(t *testing.T) {
	active := []*forestallpb.Resource{{Id: "shop-1", State: "Active"}}
	rejected := []*forestallpb.Operation{{Kind: "pre-provision", State: "undone", Node: "n1", Environment: "east", EndedAt: timestamppb.Now(), Error: "shop-1 on n1: process.command[0]: shop: install it"}}
	for name, c := range map[string]struct {
		resources  []*forestallpb.Resource
		operations []*forestallpb.Operation
		pending    bool
		nodes      []string
		code       int
		stderr     string
		took       time.Duration
	}{
		"unprotected by design": {active, nil, false, nil, 0, "", 0},
		"protection is pending": {active, nil, true, nil, 0, "waiting for protection", time.Minute},
		"the node rejects it":   {nil, rejected, false, []string{"n1"}, cli.ExitRefused, "install it", 0},
		"another node is left":  {nil, rejected, false, []string{"n1", "n2"}, cli.ExitRunning, "install it", time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes := &forestallpb.ListNodesResponse{}
				for _, id := range c.nodes {
					nodes.Nodes = append(nodes.Nodes, &forestallpb.Node{Id: id, Environment: "east", Connected: new(true)})
				}
				g := &forestallpb.Group{Spec: &forestallpb.GroupSpec{Id: "shop", Driver: "process"}, Resources: c.resources, Protection: &forestallpb.Protection{State: "unprotected", Pending: c.pending}}
				began := time.Now()
				responses{
					"ApplyEnvironment": &forestallpb.ApplyEnvironmentResponse{}, "ApplyGroup": &forestallpb.ApplyGroupResponse{}, "ListNodes": nodes,
					"GetGroup": &forestallpb.GetGroupResponse{Group: g, Operations: c.operations},
				}.run(t.Context(), "group apply -f testdata/shop.yaml --wait --timeout 1m").expect(t, c.code, c.stderr)
				if took := time.Since(began); took != c.took {
					t.Errorf("took %s, want %s", took, c.took)
				}
			})
		})
	}
}
