package renewal

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/server/fsm"
)

// slowQuorum returns a state whose time is the start of the leadership check.
type slowQuorum struct{ checks atomic.Int64 }

func (q *slowQuorum) Read(context.Context, string) (fsm.State, error) {
	q.checks.Add(1)
	s, _, _ := fsm.New().Apply(1, fsm.Entry{At: time.Now()})
	time.Sleep(30 * time.Millisecond)
	return s, nil
}

func TestRoutineRenewalsShareOnlyChecksThatBeginAfterThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reads sharedReads
		var quorum slowQuorum
		var callers sync.WaitGroup
		for range 5000 {
			time.Sleep(time.Millisecond)
			callers.Go(func() {
				arrived := time.Now()
				if s, err := reads.read(t.Context(), &quorum); (err != nil || s.Now().Before(arrived) || time.Since(arrived) > 81*time.Millisecond) && !t.Failed() {
					t.Errorf("a renewal from %s waited %s for the check from %s: %v", arrived, time.Since(arrived), s.Now(), err)
				}
			})
		}
		callers.Wait()
		if n := quorum.checks.Load(); n > 6*routineChecksPerSecond+1 {
			t.Errorf("%d leadership checks in 5 s", n)
		}
	})
}
