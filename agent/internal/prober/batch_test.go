package prober

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

func TestBatchesAreBoundedAndSeparateTheProbesOfOneResource(t *testing.T) {
	var bs batches
	first := bs.join("0", time.Second)
	if bs.join("0", time.Second) == first || bs.join("1", time.Minute) == first {
		t.Error("a batch has two probes of one resource, or two intervals")
	}
	for i := 1; i <= batchSize; i++ {
		if shares := bs.join(forestall.ResourceID(strconv.Itoa(i)), time.Second) == first; shares != (i < batchSize) {
			t.Errorf("probe %d is in the first batch: %t", i, shares)
		}
	}
}

func TestBatchKeepsIntervalWithinJitter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := new(batches).join("r", time.Second)
		time.Sleep(b.untilNext())
		for range 1000 {
			wait := b.untilNext()
			if (wait-time.Second).Abs() > 101*time.Millisecond || (wait-b.untilNext()).Abs() > maxTurn {
				t.Fatalf("one probe waits %v and another %v", wait, b.untilNext())
			}
			time.Sleep(wait)
		}
	})
}

func TestSlowProbeDelaysItsBatchByOneTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, began := new(batches).join("r", time.Second), time.Now()
		endSlow := b.takeTurn()
		b.takeTurn()()
		endSlow()
		b.takeTurn()()
		if took := time.Since(began); took != maxTurn {
			t.Errorf("three turns took %v, want %v", took, maxTurn)
		}
	})
}
