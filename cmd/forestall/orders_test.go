package main

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/test/fakeapi"
)

// expect wants an exit code and words on stderr.
func (r result) expect(t *testing.T, code int, words ...string) {
	t.Helper()
	if r.code != code {
		t.Errorf("exit %d, want %d: %s%s", r.code, code, r.out, r.err)
	}
	for _, w := range words {
		if !strings.Contains(r.err, w) {
			t.Errorf("stderr does not say %q: %s", w, r.err)
		}
	}
}

// orders are those that move or end something, with what a script gives them.
var orders = [][]string{
	{"group", "switchover", "shop"},
	{"group", "failover", "shop"},
	{"group", "failback", "shop"},
	{"group", "drill", "shop"},
	{"group", "restart", "shop"},
	{"group", "standby", "remove", "shop"},
}

func TestADryRunOfAnOrderThatWouldBeRefusedShowsTheGuardsAndExitsAsTheOrderDoes(t *testing.T) {
	for _, order := range orders {
		synctest.Test(t, func(t *testing.T) {
			s := shop(t)
			s.Put(forestall.Resource{ID: "shop-west-1", Group: "shop", Role: forestall.RoleNone, Phase: forestall.Steady})
			dry := runCLI(t.Context(), s, admin, "", false, append(order, "--dry-run")...)
			dry.expect(t, 4, "the request would be refused", "guard destination")
			if !strings.Contains(dry.out, "✗ destination") || !strings.Contains(dry.out, "nothing was started") {
				t.Errorf("%v: %s", order, dry.out)
			}
			runCLI(t.Context(), s, admin, "", false, append(order, "--yes")...).expect(t, 4, "--dry-run shows every guard")
			json := runCLI(t.Context(), s, admin, "", false, append(order, "--dry-run", "-o", "json")...)
			if json.expect(t, 4); !strings.Contains(json.out, `"refusal": "`) {
				t.Errorf("%v: %s", order, json.out)
			}
		})
	}
}

func TestTheQuestionComesAfterWhatTheOrderOverrides(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := shop(t)
		s.Overrides(forestall.Guard{Name: "cool-down", Value: "moved 12m ago", Limit: "1h", Lifts: "overridden by ada: by hand"})
		r := runCLI(t.Context(), s, admin, "n\n", true, "group", "switchover", "shop")
		r.expect(t, 1, "✗ overrides cool-down: moved 12m ago (required: 1h)\nstart a switchover of group shop? [y/N] ")
		s.Put(forestall.Resource{ID: "shop-west-1", Group: "shop", Role: forestall.RoleNone, Phase: forestall.Steady})
		r = runCLI(t.Context(), s, admin, "y\n", true, "group", "switchover", "shop", "--from", "shop-east-1")
		r.expect(t, 4, "the request would be refused", "try: forestall group switchover shop --from shop-east-1 --dry-run")
		if strings.Contains(r.err, "[y/N]") {
			t.Errorf("it asked about what cannot be: %s", r.err)
		}
	})
}

func TestTheWaitForAnOperationEndsWithTheTimeoutThatIsGiven(t *testing.T) {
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

func TestASecondHoldSaysWhatItReplacesAndAsksBeforeItEndsSooner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := shop(t)
		pause := func(stdin string, asks bool, more ...string) result {
			return runCLI(t.Context(), s, admin, stdin, asks, append([]string{"pause", "on", "group", "shop", "--reason", "again"}, more...)...)
		}
		pause("", false, "--for", "1h").expect(t, 0)
		pause("", false, "--for", "2h").expect(t, 0, "replaces pause by ada until 2000-01-01T01:00:00Z: again\n")
		pause("", false, "--for", "1h", "--dry-run").expect(t, 0, "would replace pause by ada until 2000-01-01T02:00:00Z")
		pause("n\n", true, "--for", "1h").expect(t, 1, "make the pause of group shop end earlier, in 1h? [y/N]")
		pause("", false, "--for", "1h").expect(t, 2, "add --yes")
		pause("", false).expect(t, 0, "replaces pause") // until lifted is longer than any
		pause("y\n", true, "--for", "3h").expect(t, 0, "until disabled", "? [y/N]")
		if n := len(s.Writes()); n != 5 {
			t.Errorf("%d writes", n)
		}
	})
}

func TestAStatusSaysHowTheGroupsAreAndWhatWakesAHuman(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := shop(t)
		now := time.Now().UTC()
		for _, id := range []forestall.GroupID{"a", "b", "c", "d", "e", "f", "obs", "well"} {
			state := forestall.HealthFailed
			switch id {
			case "well":
				state = forestall.Healthy
			case "obs":
				s.Put(forestall.Group{Spec: forestall.GroupSpec{ID: id}})
				continue
			}
			s.Put(forestall.Group{Spec: forestall.GroupSpec{ID: id}}, forestall.Resource{ID: forestall.ResourceID(id) + "-1", Group: id, Role: forestall.RoleServing, Health: state, Phase: forestall.Steady})
		}
		s.Put(
			forestall.Alert{Name: "Recommendation", Group: "a", Subject: "restart", Summary: "a-1 has failed", Severity: "warning", Since: now, Index: 9},
			forestall.Alert{Name: "Storm", Subject: "west", Summary: "storm mode in west: 4 of 10 silent at once", Severity: "critical", Since: now, Index: 9},
		)
		golden(t, "trouble-status", runCLI(t.Context(), s, admin, "", false, "status").out)
		golden(t, "trouble-status-json", runCLI(t.Context(), s, admin, "", false, "status", "-o", "json").out)
	})
}

func TestARecommendationComesWithItsCommand(t *testing.T) {
	for _, c := range []struct {
		d    forestall.Decision
		want string
	}{
		{forestall.Decision{Operation: forestall.Restart, Source: "shop-east-1"}, "forestall group restart shop"},
		{forestall.Decision{Operation: forestall.Deprovision, Destination: "shop-west-1"}, "forestall group standby remove shop shop-west-1"},
		{forestall.Decision{Operation: forestall.PreProvision, Environment: "west"}, "forestall group standby add shop --environment west"},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := shop(t)
			c.d.ID, c.d.Group, c.d.Class = "d-9", "shop", "recommend-"+string(c.d.Operation)
			s.Put(c.d)
			r := runCLI(t.Context(), s, admin, "", false, "explain", "shop")
			if r.expect(t, 0); !strings.Contains(r.out, "to do this, run: "+c.want+"\n") {
				t.Error(r.out)
			}
			words := strings.Fields(c.want)[1:]
			runCLI(t.Context(), s, admin, "", false, append(words, "--yes", "--detach")...).expect(t, 0)
		})
	}
}

func TestWhoRemovesANodeReadsWhatGoesWithIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := shop(t)
		runCLI(t.Context(), s, admin, "n\n", true, "node", "remove", "node-1").expect(t, 1, "remove node node-1 and the records of its resources: shop-east-1 of shop (Degraded)? [y/N]")
		r := runCLI(t.Context(), s, admin, "", false, "resource", "list", "--node", "node-1")
		if r.expect(t, 0); !strings.Contains(r.out, "shop-east-1") || strings.Contains(r.out, "shop-west-1") {
			t.Error(r.out)
		}
	})
}

func TestEventsOfAnotherDayBearTheDate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := shop(t)
		s.Emit(1, forestall.Event{Type: "old", Group: "shop", Severity: "info"})
		time.Sleep(25 * time.Hour)
		s.Emit(1, forestall.Event{Type: "new", Group: "shop", Severity: "info"})
		r := runCLI(t.Context(), s, admin, "", false, "events")
		if !strings.HasPrefix(r.out, "REVISION") || !strings.Contains(r.out, "2000-01-01T00:00:00Z  info") || !strings.Contains(r.out, "01:00:00              info") {
			t.Error(r.out)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if r := runCLI(ctx, s, admin, "", false, "events", "--since", "2d", "--watch"); strings.Count(r.out, "REVISION") != 1 || !strings.Contains(r.out, "2000-01-01T00:00:00Z") {
			t.Error(r.out)
		}
	})
}

func TestWithoutALeaderWhatAServerLastHeardCanBeRead(t *testing.T) {
	for _, args := range [][]string{
		{"group", "list"},
		{"group", "describe", "shop"},
		{"node", "list"},
		{"node", "describe", "node-1"},
		{"resource", "list"},
		{"resource", "describe", "shop-east-1"},
		{"operation", "list"},
		{"environment", "list"},
		{"events"},
		{"events", "--since", "1h"},
		{"pause", "list"},
		{"storm", "list"},
		{"automation", "status"},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := shop(t)
			s.LoseLeader(true)
			runCLI(t.Context(), s, admin, "", false, args...).expect(t, 6, "--consistency stale")
			runCLI(t.Context(), s, admin, "", false, append(args, "--consistency", "stale")...).expect(t, 0)
			runCLI(t.Context(), s, admin, "", false, append(args, "--consistency", "fresh")...).expect(t, 2, "use default, linearizable or stale")
		})
	}
}

func TestAWatchThatIsCutOffSaysSoOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := shop(t)
		s.LoseLeader(true)
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan result)
		go func() { done <- runCLI(ctx, s, admin, "", false, "status", "--watch") }()
		time.Sleep(time.Minute)
		s.LoseLeader(false)
		time.Sleep(time.Minute)
		cancel()
		if r := <-done; strings.Count(r.err, "connection lost") != 1 || strings.Count(r.err, "reconnected after ") != 1 {
			t.Error(r.err)
		}
	})
}

// written are the writes that were no dry run.
func written(s *fakeapi.Server) (all []rpc.Write) {
	for _, w := range s.Writes() {
		if !w.ValidateOnly {
			all = append(all, w)
		}
	}
	return all
}

func TestMaintenanceMovesTheWorkAwayWhenItIsAskedTo(t *testing.T) {
	for _, of := range [][]string{{"node", "node-1"}, {"environment", "east"}, {"resource", "shop-east-1"}} {
		synctest.Test(t, func(t *testing.T) {
			s := shop(t)
			begin := append(append([]string{"maintenance", "start"}, of...), "--for", "2h", "--reason", "new disk", "--drain")
			runCLI(t.Context(), s, admin, "", false, append(begin, "--dry-run")...).expect(t, 0, "would move group shop from shop-east-1 to shop-west-1")
			runCLI(t.Context(), s, admin, "n\n", true, begin...).expect(t, 1, "move 1 group away from "+of[0]+" "+of[1]+"? [y/N]")
			if n := len(written(s)); n != 0 {
				t.Fatalf("%d writes", n)
			}
			done := make(chan result)
			go func() { done <- runCLI(t.Context(), s, admin, "", false, append(begin, "--yes")...) }()
			advance(s, "op-12") // the hold is 11
			r := <-done
			r.expect(t, 0, "moves group shop from shop-east-1 to shop-west-1", "100 % there")
			if w := written(s); len(w) != 2 || !strings.Contains(r.out, "drained: new disk") {
				t.Errorf("%d writes, first the hold, then the move: %s", len(w), r.out)
			}
		})
	}
	synctest.Test(t, func(t *testing.T) { // nothing is begun that cannot be ended
		s := shop(t)
		s.Put(forestall.Node{ID: "node-2", Environment: "west"})
		runCLI(t.Context(), s, admin, "", false, "maintenance", "start", "node", "node-2", "--reason", "x", "--drain").expect(t, 0)
		s.Put(forestall.Resource{ID: "shop-west-1", Group: "shop", Role: forestall.RoleNone, Phase: forestall.Steady})
		n := len(written(s))
		runCLI(t.Context(), s, admin, "", false, "maintenance", "start", "node", "node-1", "--reason", "x", "--drain", "--yes").expect(t, 4, "shop-east-1 of group shop: it has no standby elsewhere", "try: add a standby with forestall group standby add")
		if len(written(s)) != n {
			t.Error("it was put in force all the same")
		}
	})
}

func TestAPersonSaysWhetherAnAlarmWasTrue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := shop(t)
		s.Put(forestall.Operation{ID: "op-7", Kind: forestall.Switchover, Group: "shop", State: forestall.Succeeded})
		mark := func(args ...string) result {
			return runCLI(t.Context(), s, admin, "", false, append([]string{"operation", "mark", "op-7"}, args...)...)
		}
		mark("perhaps").expect(t, 2, `mark op-7 as "perhaps": use true, false or unknown`)
		r := mark("false", "--reason", "a backup ran")
		if r.expect(t, 0); r.out != "op-7 is refuted: marked by ada: a backup ran\n" {
			t.Errorf("%q", r.out)
		}
		if r := runCLI(t.Context(), s, admin, "", false, "operation", "show", "op-7"); !strings.Contains(r.out, "refuted: marked by ada: a backup ran") {
			t.Errorf("%s", r.out)
		}
	})
}
