package main

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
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
