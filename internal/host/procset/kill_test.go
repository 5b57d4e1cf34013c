package procset

import (
	"context"
	"errors"
	"os"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

func TestKillRarelyScansWhileProcessCannotExit(t *testing.T) {
	stuck, _ := Look(os.Getpid())
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		scans := 0
		const harmless = syscall.Signal(0)
		err := signalUntilGone(ctx, harmless, func() ([]Proc, error) {
			scans++
			return []Proc{stuck}, nil
		})
		if !errors.Is(err, context.DeadlineExceeded) || scans < 10 || scans > 25 {
			t.Errorf("%d scans in 10 s: %v", scans, err)
		}
	})
}
