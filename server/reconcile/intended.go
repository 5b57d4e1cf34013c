package reconcile

import (
	"maps"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler"
)

// stopRememberedFor is how long an intended stop of a resource is remembered. It allows an
// operation that was running during the stop to end first.
const stopRememberedFor = time.Hour

const stoppedBySpec = "the state in its spec"

// intendedStop records that a resource was stopped on purpose. Such a stop neither verifies a
// prediction nor counts as a missed failure.
type intendedStop struct {
	at    time.Time
	cause string
}

// stopCause returns what stopped r on purpose, or "" if it has really failed.
func stopCause(s fsm.State, r forestall.Resource, view scheduler.View) string {
	g, _ := s.Group(r.Group)
	op, _ := s.Operation(r.Claim)
	switch seen := view.Seen[r.ID]; {
	case g.Deleting:
		return "the deletion of its group"
	case seen.StoppedByShutdown || !view.Nodes[r.Node].ShutdownSince.IsZero():
		return "a shutdown of " + string(r.Node)
	case r.Stopped:
		return stoppedBySpec
	case seen.Paused == forestall.PausedOnRequest:
		return "a request to pause it"
	case stoppedByOperation(r, op):
		return "operation " + string(r.Claim)
	case r.Phase == forestall.Draining: // some programs exit when they have drained
		return "the drain of operation " + string(r.Claim)
	}
	return ""
}

// stoppedByOperation reports whether r is being fenced or retired, or op restarts or drills
// it.
func stoppedByOperation(r forestall.Resource, op forestall.Operation) bool {
	return r.Phase == forestall.Fencing || r.Phase == forestall.Retiring ||
		op.Kind == forestall.RollingRestart || op.Kind == forestall.Drill && r.ID == op.Destination
}

// noteFailure records that r was marked as failed in the given state.
func (l *Loop) noteFailure(s fsm.State, r forestall.Resource, view scheduler.View, reason string, now time.Time) {
	maps.DeleteFunc(l.stopped, func(id forestall.ResourceID, stop intendedStop) bool {
		return id == r.ID || now.Sub(stop.at) > stopRememberedFor
	})
	if cause := stopCause(s, r, view); cause != "" {
		l.stopped[r.ID] = intendedStop{now, cause}
	} else if r.IsActive() { // models predict only for active resources
		l.failed[r.ID] = reason
	}
}

// censorIntended returns a censored (unknown) outcome for a prediction made at time from, if
// its resource has since been stopped on purpose.
func (l *Loop) censorIntended(id forestall.ResourceID, from time.Time) (forestall.Outcome, bool) {
	stop, ok := l.stopped[id]
	if !ok || stop.at.Before(from) {
		return forestall.Outcome{}, false
	}
	return forestall.Outcome{Label: forestall.Censored, At: stop.at, Reason: string(id) + " was stopped by " + stop.cause + ", so the outcome is unknown"}, true
}
