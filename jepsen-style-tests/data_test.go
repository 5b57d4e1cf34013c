package main

import (
	"testing"
	"time"
)

func TestAsynchronousHistoryMayLackOnlyRecentWrites(t *testing.T) {
	for kept, violations := range map[int]int{1: 1, 2: 0, 4: 0} {
		h, r := moved(east1, east1, east1, east1), round{}
		h.Final.IDs = h.Final.IDs[:kept]
		if r.checkAsynchronous("queue", h, 1500*time.Millisecond); len(r.Violations) != violations {
			t.Errorf("with the first %d writes: got %q", kept, r.Violations)
		}
	}
}
