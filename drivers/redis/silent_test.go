package redis

import (
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestSwitchoverDoesNotWaitForLostReplica(t *testing.T) {
	b := newBench(t)
	writer, standby, at := b.pair(t)
	lost, _ := b.Server(t, "r-3", at.Address, 1)
	q, _ := placeOf(lost.Dir).server()
	if err := q.Signal(unix.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	defer crash(t, lost)
	time.Sleep((silentAfter + 1) * time.Second)
	must(t, at.Address, "SET", "k", "v")
	writer.Epoch, standby.Epoch = 2, 2
	began := time.Now()
	standby.MinPosition = b.Do(t, (*Driver).Fence, writer).Position
	if took := time.Since(began); took > 7*time.Second || !standby.MinPosition.Known() {
		t.Errorf("stopped after %s at position %s", took, standby.MinPosition)
	}
	if v := must(t, b.Do(t, (*Driver).Activate, standby).Address, "GET", "k"); v != "v" {
		t.Errorf("the new primary has %v", v)
	}
}
