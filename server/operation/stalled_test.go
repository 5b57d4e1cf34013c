package operation

import (
	"strings"
	"testing"
	"time"
)

func TestSwitchoverToStalledStandbyLeavesPrimaryRunning(t *testing.T) {
	w := database(t)
	standby, epoch := w.procs["shop-2"], w.group().Epoch
	standby.stuck, standby.stalled = true, true
	w.procs["shop-1"].at.Offset++
	startMove(w)
	w.runUntilIdle(time.Hour)
	if op := w.newest(); !strings.Contains(op.Error, "stopped receiving") {
		t.Errorf("the switchover is %s: %s", op.State, op.Error)
	}
	if !w.procs["shop-1"].writes || w.group().Epoch != epoch {
		t.Errorf("the primary was stopped:\n%s", w.out.String())
	}
}
