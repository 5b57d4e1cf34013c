package situation

import (
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// RetryAfter is the delay after the first failed attempt. It doubles with each further
// failure, up to MaxRetryDelay. Moves start with the hold-down instead, because a destination
// that failed needs time to recover.
const RetryAfter = 5 * time.Second

// RetryWithin is the minimum time for which a failed attempt is remembered, and the lowest cap
// on the retry delay. It prevents a retry loop when the cool-down is short.
const RetryWithin = time.Minute

// MaxRetryDelay returns the longest delay between attempts, which is also how long an
// operator's cancellation suppresses a proposal. It is the cool-down or, for drills, the
// interval at which they are due if that is longer.
func MaxRetryDelay(kind forestall.OperationKind, p forestall.Policy) time.Duration {
	if kind == forestall.Drill && p.DrillAge != nil {
		return max(p.CoolDown.D(), p.DrillAge.D()/2)
	}
	return p.CoolDown.D()
}

const (
	// HungFor is how long a failed instance may stay unresponsive before it is killed. A
	// database gets longer, because it then needs a crash recovery.
	HungFor         = 10 * time.Second
	DatabaseHungFor = 30 * time.Second
	// DependencyWait is how long an instance is left running while its fault may be that of a dependency.
	DependencyWait = 2 * time.Minute
	// OutageDelayMax is the longest delay between two attempts to recover a group.
	OutageDelayMax = 30 * time.Second
	// Back-off between restarts of an instance that keeps hanging. It grows beyond
	// OutageDelayMax, so that an instance that is only slow to start eventually gets enough
	// time.
	HangDelayFirst = 30 * time.Second
	HangDelayMax   = 10 * time.Minute
)
