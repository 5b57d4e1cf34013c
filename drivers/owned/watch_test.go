package owned

import (
	"os"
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
		if starting, settled := scansIn(15), scansIn(60); starting != 15 || settled != 6 {
			t.Errorf("got %d scans in the first 15s and %d in the next minute, want 15 and 6", starting, settled)
		}
	})
}
