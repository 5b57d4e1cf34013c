package owned

import (
	"os"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/internal/host/procset"
)

func TestPIDsAreCachedLongerAfterStartup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		self, _ := procset.Look(os.Getpid())
		var w Watch
		scansIn := func(seconds int) (scans int) {
			for range seconds {
				if _, err := w.PIDs("r", func() (procset.Proc, []procset.Proc, error) {
					scans++
					return self, []procset.Proc{self}, nil
				}); err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Second)
			}
			return scans
		}
		if starting, settled := scansIn(15), scansIn(60); starting != 15 || settled != 7 { // the first list expires early, together with those of other resources
			t.Errorf("got %d scans in the first 15s and %d in the next minute, want 15 and 7", starting, settled)
		}
	})
}

func TestGoneReportsAnExitThatPrecedesTheFirstScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w Watch
		gone := w.Gone(t.Context(), "r", func() (procset.Proc, []procset.Proc, error) { return procset.Proc{}, nil, nil })
		for _, started := range []bool{false, true, false, true} {
			if started {
				w.Begin("r")
			}
			w.Announce("r")
			if synctest.Wait(); (len(gone) == 1) != started {
				t.Fatalf("started: %t, but %d exits were reported", started, len(gone))
			}
			if started {
				<-gone
			}
		}
	})
}

func TestGoneReportsAnExitImmediatelyAfterTheCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w Watch
		var exited atomic.Bool
		gone := w.Gone(t.Context(), "r", func() (first procset.Proc, all []procset.Proc, err error) {
			if time.Sleep(time.Millisecond); !exited.Load() { // a slow scan
				all = []procset.Proc{{PID: os.Getpid()}}
			}
			return first, all, nil
		})
		exited.Store(true)
		if time.Sleep(time.Second); len(gone) != 1 {
			t.Error("the exit was not reported")
		}
	})
}
