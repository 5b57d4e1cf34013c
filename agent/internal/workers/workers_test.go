package workers

import (
	"context"
	"testing"
	"time"
)

// A worker that is stopping may wait for a lock whose holder reads the set.
func TestSetCanBeReadWhileWorkerStops(t *testing.T) {
	var s Set[int]
	read := make(chan struct{})
	s.Reconcile(t.Context(), map[string]int{"a": 1}, nil, func(ctx context.Context, _ int) {
		<-ctx.Done()
		go func() { s.All(); close(read) }()
		select {
		case <-read:
		case <-time.After(10 * time.Second): // synctest cannot advance time while a mutex blocks
			t.Error("All is blocked until the worker exits")
		}
	})
	s.Stop()
	if left := s.All(); len(left) != 0 {
		t.Errorf("still running: %v", left)
	}
}
