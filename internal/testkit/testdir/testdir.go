// Package testdir creates directories for the state and logs of the processes that a
// test starts.
package testdir

import (
	"bytes"
	"os"
	"runtime/debug"
	"testing"
)

// New returns a directory that is removed if the test passes. If the test fails, the
// directory is kept and its path is logged. The path is short enough for Unix sockets.
//
// Call New before registering the cleanup that stops the processes, so that they stop
// first.
func New(tb testing.TB, suite string) string {
	tb.Helper()
	dir, err := os.MkdirTemp("", "forestall-"+suite+"-")
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if tb.Failed() || panicking() {
			tb.Logf("logs are kept in %s", dir)
		} else if err := os.RemoveAll(dir); err != nil {
			tb.Error(err)
		}
	})
	return dir
}

// panicking reports whether the caller runs during a panic. The testing package marks
// such a test as failed only after its cleanups.
func panicking() bool { return bytes.Contains(debug.Stack(), []byte("\npanic(")) }
