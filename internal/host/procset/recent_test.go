package procset

import (
	"os/exec"
	"testing"
	"testing/synctest"
	"time"
)

func TestFindRecentSharesOnlyAScanThatHasTheKnownProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := func() Proc {
			cmd := exec.CommandContext(t.Context(), "sleep", "60")
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { cmd.Wait() })
			p, _ := Look(cmd.Process.Pid)
			return p
		}
		finds := func(known, wanted Proc) bool {
			found, err := FindRecent(known, func(p Proc) bool { return p.PID == wanted.PID })
			return err == nil && len(found) == 1
		}
		var known Proc
		for range 2 {
			if known = start(); !finds(known, known) {
				t.Error("the known process is missing")
			}
		}
		later := start()
		if finds(known, later) {
			t.Error("the scan was not shared")
		}
		if time.Sleep(shareFor); !finds(known, later) {
			t.Error("an expired scan was used")
		}
	})
}
