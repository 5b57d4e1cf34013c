package agentlink

import (
	"slices"
	"sync"

	"github.com/forestall/forestall/server/reconcile"
)

// maxUnconfirmed bounds the assignments that are remembered for an agent that applies none.
const maxUnconfirmed = 64

// delivery tracks which of the assignments that were sent to an agent is in effect there.
type delivery struct {
	mu          sync.Mutex // guards all below
	unconfirmed []sentAssignment
	applied     reconcile.Assignment
	silent      bool // the agent has not reported since the last assignment was sent
	postponed   bool // a newer assignment is waiting for that report
}

type sentAssignment struct {
	reconcile.Assignment
	revision uint64
}

func (d *delivery) sent(as reconcile.Assignment, revision uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.unconfirmed) == maxUnconfirmed {
		d.unconfirmed = slices.Delete(d.unconfirmed, 0, 1)
	}
	d.unconfirmed, d.silent, d.postponed = append(d.unconfirmed, sentAssignment{as, revision}), true, false
}

// postpone reports whether the agent is still applying the last assignment. It reports as soon as
// it has finished, and then gets all changes since in one message.
func (d *delivery) postpone() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.postponed = d.silent
	return d.postponed
}

// reported records the revision in an agent's report. It returns the assignment in effect, which
// is the zero value if it is unknown, and whether a postponed one is due.
func (d *delivery) reported(revision uint64) (applied reconcile.Assignment, due bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for i, sent := range slices.Backward(d.unconfirmed) {
		if sent.revision == revision {
			d.applied, d.unconfirmed = sent.Assignment, slices.Delete(d.unconfirmed, 0, i+1)
			break
		}
	}
	due, d.silent, d.postponed = d.postponed, false, false
	return d.applied, due
}
