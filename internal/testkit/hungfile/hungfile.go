// Package hungfile imitates a hung disk for one file that package durable writes. It does not work
// under testing/synctest, whose clock stands still during a system call.
package hungfile

import (
	"errors"
	"os"
	"sync"
	"syscall"
	"testing"
	"time"
)

// Block makes the next write of path hang until resume is called. That write then fails, and later ones
// succeed.
func Block(t *testing.T, path string) (resume func()) {
	t.Helper()
	staged := path + ".new"
	if err := syscall.Mkfifo(staged, 0o600); err != nil { // opening it blocks until there is a reader
		t.Fatal(err)
	}
	resume = sync.OnceFunc(func() {
		aside := staged + ".fifo" // once the write resumes, the name may belong to the next one
		moved := os.Rename(staged, aside)
		reader, err := os.OpenFile(aside, os.O_RDONLY|syscall.O_NONBLOCK, 0)
		if err == nil {
			t.Cleanup(func() { _ = reader.Close() })
		}
		if err = errors.Join(moved, err, os.Remove(aside)); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(resume)
	return resume
}

// Returns fails the test if f blocks.
func Returns(t *testing.T, f func()) {
	t.Helper()
	done := make(chan struct{})
	go func() { defer close(done); f() }()
	select {
	case <-done:
	case <-time.After(20 * time.Second):
		t.Fatal("the call waits for the disk")
	}
}
