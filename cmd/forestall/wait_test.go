package main

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
)

func TestNoCommandWaitsForever(t *testing.T) {
	for _, line := range []string{
		"group delete shop --stop", "group release shop", "group switchover shop", "group restart shop",
		"maintenance start node node-1 --drain --reason disk",
	} {
		for name, c := range map[string]struct {
			loseLeader bool
			code       int
			after      time.Duration
			says       string
		}{
			"no leader":   {true, cli.ExitNoLeader, cli.ServerWait, "no leader was reachable for 1m"},
			"no progress": {false, cli.ExitRunning, cli.ProgressWait, "after 5m without progress"},
		} {
			t.Run(line+"/"+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s, began := shop(t), time.Now()
					time.AfterFunc(time.Second, func() { s.LoseLeader(c.loseLeader) })
					runCLI(t.Context(), s, admin, "", false, strings.Fields(line+" --yes")...).expect(t, c.code, c.says, "elapsed)")
					if took := time.Since(began); took < c.after || took > c.after+10*time.Second {
						t.Errorf("gave up after %s, want %s", took, c.after)
					}
				})
			})
		}
	}
}

func TestOnlyRealProgressExtendsAWait(t *testing.T) {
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
