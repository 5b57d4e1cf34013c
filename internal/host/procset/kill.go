package procset

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"syscall"
	"time"
)

// rescanEvery is the interval of scans while only killed processes are left. Those cannot fork, but
// remain for as long as their disk hangs.
const rescanEvery = 500 * time.Millisecond

// Kill sends SIGKILL to the processes that find returns until two consecutive scans
// are empty, because they may fork during a scan. It also waits for each to exit: an
// exiting process is invisible to find but still holds its PID and locks.
func Kill(ctx context.Context, find func() ([]Proc, error)) error {
	return signalUntilGone(ctx, syscall.SIGKILL, find)
}

func signalUntilGone(ctx context.Context, sig syscall.Signal, find func() ([]Proc, error)) error {
	var left []Proc
	started := map[int]uint64{} // by PID, for each process found so far
	for empty := 0; empty < 2; {
		found, err := find()
		if err != nil {
			return fmt.Errorf("list processes: %w", err)
		}
		if len(found)+len(left) == 0 {
			empty++
			continue
		}
		empty = 0
		rescan := rescanEvery
		var refused error
		for _, p := range found {
			refused = errors.Join(refused, p.Signal(sig))
			if start, known := started[p.PID]; !known || start != p.Start {
				started[p.PID], left, rescan = p.Start, append(left, p), 0
			}
		}
		if left, err = awaitExits(ctx, left, rescan); err != nil {
			left = slices.DeleteFunc(left, func(p Proc) bool { return !p.Alive() })
			return errors.Join(fmt.Errorf("%d processes are left (%s): %w", len(left), list(left), err), refused)
		}
	}
	return nil
}

// awaitExits waits up to about limit for the processes to exit. It returns those that may still run.
func awaitExits(ctx context.Context, set []Proc, limit time.Duration) ([]Proc, error) {
	deadline := time.Now().Add(limit)
	for wait := time.Millisecond; ; wait = min(2*wait, 20*time.Millisecond) {
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return set, ctx.Err()
		}
		for len(set) > 0 && !set[0].Alive() {
			set = set[1:]
		}
		if len(set) == 0 || time.Now().After(deadline) {
			return set, nil
		}
	}
}

func list(set []Proc) string {
	words := make([]string, 0, 5)
	for _, p := range set[:min(len(set), 5)] {
		words = append(words, fmt.Sprintf("pid %d in state %c", p.PID, p.State))
	}
	return strings.Join(words, ", ")
}
