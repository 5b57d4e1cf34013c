package memdisk

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

func TestCrashKeepsCompletedWritesAndIsAtomic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := New()
		v := d.Volume("s1")
		if err := v.StoreLog(&raft.Log{Index: 1}); err != nil {
			t.Fatal(err)
		}
		d.Hang()
		done := make(chan error)
		go func() { done <- v.StoreLogs([]*raft.Log{{Index: 2}, {Index: 3}}) }()
		time.Sleep(time.Hour)
		select {
		case err := <-done:
			t.Fatalf("a disk that hangs wrote: %v", err)
		default:
		}
		for kept, want := range map[bool]uint64{true: 3, false: 1} {
			next := d.Crash(kept)
			if last, _ := next.Volume("s1").LastIndex(); last != want {
				t.Errorf("kept %t: the log ends at %d, want %d", kept, last, want)
			}
			if kept { // the crashed process's pending write still returns
				if err := <-done; err != nil {
					t.Error(err)
				}
				if err := next.Volume("s1").GetLog(4, &raft.Log{}); !errors.Is(err, raft.ErrLogNotFound) {
					t.Error(err)
				}
				break
			}
		}
	})
}
