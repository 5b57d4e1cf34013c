package workers

import (
	"context"
	"testing"
	"time"
)

// Reading the set of workers must not block while a worker stops, because that worker may be
// waiting for a lock that the reader holds.
func TestListingWorkersDoesNotBlockWhileWorkerStops(t *testing.T) {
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
