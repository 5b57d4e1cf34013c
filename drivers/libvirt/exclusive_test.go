package libvirt

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestHungStorageBlocksOnlyOneCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int32
		repaired := make(chan struct{})
		read := func() (int32, error) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			return exclusively(ctx, t.Name(), func() (int32, error) { n := calls.Add(1); <-repaired; return n, nil })
		}
		for range 3 {
			if _, err := read(); !errors.Is(err, errNoResponse) {
				t.Errorf("while the storage hangs: %v", err)
			}
		}
		close(repaired)
		if n, err := read(); n != 2 || err != nil {
			t.Errorf("after the repair: call %d, %v", n, err)
		}
	})
}
