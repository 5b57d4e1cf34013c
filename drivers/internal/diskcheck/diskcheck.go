// Package diskcheck tests whether a database can allocate space in its directories. A health check
// that updates existing data still passes on a full disk.
package diskcheck

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"syscall"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

const (
	minInterval = 900 * time.Millisecond // allows one test per regular status check
	// faultAfter is the number of consecutive failures that make a fault. A query whose temporary
	// files fill the disk frees them sooner.
	faultAfter = 3
	clearAfter = 5 // consecutive successes that end a fault
	// blockedAfter is how long a test may run before the disk counts as blocked.
	blockedAfter = 3 * time.Second
)

// State is the result of the recent test writes.
type State struct {
	Fault   forestall.Fault
	Why     string
	Blocked bool // the current test write has not returned for several seconds
}

// Checker runs the test writes of one resource. The zero value is ready for concurrent use.
type Checker struct {
	Flush Flush

	mu       sync.Mutex // guards all below
	began    time.Time
	running  bool
	done     chan struct{} // closed when the latest test has returned
	result   error
	contrary int // consecutive results that contradict state
	state    State
}

// Check returns the state so far, and starts write in the background if it is due.
func (c *Checker) Check(write func() error) State {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.running && time.Since(c.began) >= minInterval {
		c.running, c.began, c.done = true, time.Now(), make(chan struct{})
		go func() { c.record(write()) }()
	}
	s := c.state
	s.Blocked = c.running && time.Since(c.began) > blockedAfter
	return s
}

// Await is like Check, but waits for the latest test. It returns an error if that shows a fault, or takes longer than limit.
func (c *Checker) Await(ctx context.Context, write func() error, limit time.Duration) error {
	c.Check(write)
	c.mu.Lock()
	done := c.done
	c.mu.Unlock()
	select {
	case <-done:
	case <-time.After(limit):
		return fmt.Errorf("a test write to the server's disks has not returned for %v", limit)
	case <-ctx.Done():
		return ctx.Err()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if FaultOf(c.result) == "" {
		return nil
	}
	return c.result
}

// Failing reports whether there is a fault, or the latest test has failed.
func (c *Checker) Failing() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.state.Fault != "" || c.contrary > 0
}

func (c *Checker) record(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running, c.result = false, err
	close(c.done)
	fault := FaultOf(err)
	switch c.contrary++; {
	case (fault == "") == (c.state.Fault == ""):
		c.contrary = 0
	case fault != "" && c.contrary >= faultAfter:
		c.state, c.contrary = State{Fault: fault, Why: err.Error()}, 0
	case c.contrary >= clearAfter:
		c.state, c.contrary = State{}, 0
	}
}

// ErrDeleted is the result of a test that finds the files of a running server missing.
var ErrDeleted = errors.New("the server's files have been deleted")

// FaultOf returns the fault that an error of Write shows. Other errors, such as a missing
// permission, concern only the test.
func FaultOf(err error) forestall.Fault {
	if errors.Is(err, ErrDeleted) {
		return forestall.FaultStorage
	}
	switch errno, _ := errors.AsType[syscall.Errno](err); errno {
	case syscall.ENOSPC, syscall.EDQUOT:
		return forestall.FaultNoSpace
	case syscall.EROFS, syscall.EIO, syscall.EUCLEAN:
		return forestall.FaultStorage
	default:
		return ""
	}
}
