package procset

import (
	"slices"
	"sync"
	"time"
)

// shareFor is how long one scan of the host's processes serves further calls of FindRecent.
const shareFor = 100 * time.Millisecond

var recent struct {
	sync.Mutex
	all []Proc
	at  time.Time
}

// FindRecent is like Find, but reuses a scan of the last 100 ms if that contains the running process
// known. It lets an agent monitor all of its resources with one scan. It can miss a new process, so
// it must never be used to stop processes or to prove that they have exited.
func FindRecent(known Proc, ours func(Proc) bool) (found []Proc, err error) {
	all, err := recentScan(known)
	for _, p := range all {
		if ours(p) {
			found = append(found, p)
		}
	}
	return found, err
}

func recentScan(known Proc) (_ []Proc, err error) {
	recent.Lock()
	defer recent.Unlock()
	isKnown := func(p Proc) bool { return p.PID == known.PID && p.Start == known.Start }
	if time.Since(recent.at).Abs() >= shareFor || !slices.ContainsFunc(recent.all, isKnown) {
		recent.all, err = Find(func(Proc) bool { return true })
		recent.at = time.Now()
	}
	return recent.all, err
}
