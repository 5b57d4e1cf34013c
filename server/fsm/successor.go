package fsm

import (
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// sameFailureWindow is the longest time between the detection of two failures that still counts
// as one event.
const sameFailureWindow = 10 * time.Second

// Successor reports whether r is a standby that may replace its failed primary without being
// ready: a synchronous one (see [State.IsOrphanedSyncStandby]), or an asynchronous one whose
// data loss is accepted or whose primary has older data. flushing tells whether r has kept up with the primary's log, however
// far its replay lags.
func (s State) Successor(r forestall.Resource, flushing bool) bool {
	return s.IsOrphanedSyncStandby(r) || s.isAsyncSuccessor(r, flushing) || s.succeedsOutdatedPrimary(r)
}

// succeedsOutdatedPrimary reports whether r is a standby of a failed primary that was compared with its
// standbys at its restart, and had less data. They have all that is left, so this needs no consent.
func (s State) succeedsOutdatedPrimary(r forestall.Resource) bool {
	g, _ := s.Group(r.Group)
	current := r.Phase == forestall.Steady || r.Phase == forestall.Provisioning
	if r.Role != forestall.RoleStandby || !current || !r.StaleSince.IsZero() || !g.Spec.Capabilities().StandbysResync {
		return false
	}
	op, _ := s.Operation(g.Operation)
	return slices.ContainsFunc(s.ResourcesOf(r.Group), func(m forestall.Resource) bool {
		return (m.Role == forestall.RoleWriter || op.Kind == forestall.Failover && op.Source == m.ID) && s.HasOutdatedData(m)
	})
}

// HasOutdatedData reports whether the primary has failed, and its latest restart since then has found
// older data than a standby has.
func (s State) HasOutdatedData(primary forestall.Resource) (outdated bool) {
	if primary.Health != forestall.HealthFailed {
		return false
	}
	for op := range s.History(primary.Group) {
		if op.Kind == forestall.Restart && op.Source == primary.ID && !op.EndedAt.Before(primary.HealthSince) {
			outdated = op.Code == forestall.ReasonOutdatedData
		}
	}
	return outdated
}

// isAsyncSuccessor reports whether r is an asynchronous standby that worked until its primary
// failed, in a group whose spec accepts the loss of unreplicated writes. That consent does
// not cover a standby that failed earlier, or that has stopped and had its data only in memory.
func (s State) isAsyncSuccessor(r forestall.Resource, flushing bool) bool {
	g, _ := s.Group(r.Group)
	can := g.Spec.Capabilities()
	notAsynchronous := !can.HoldsData || can.Sync.Standbys > 0
	mayBeEmpty := can.Volatile && !flushing
	if notAsynchronous || mayBeEmpty || can.FixedMembers || g.Spec.Policy.AutonomyFor[forestall.Failover] != forestall.Auto {
		return false
	}
	current := r.Phase == forestall.Steady || r.Phase == forestall.Provisioning && flushing
	if r.Role != forestall.RoleStandby || !current || r.Tier != forestall.Hot || !r.StaleSince.IsZero() {
		return false
	}
	op, _ := s.Operation(g.Operation)
	return slices.ContainsFunc(s.ResourcesOf(r.Group), func(m forestall.Resource) bool {
		primary := m.Role == forestall.RoleWriter || op.Kind == forestall.Failover && op.Source == m.ID
		return primary && m.Health == forestall.HealthFailed && (flushing || workedUntilFailureOf(r, m))
	})
}

// workedUntilFailureOf reports whether standby r has not failed, or failed at most
// sameFailureWindow before primary did.
func workedUntilFailureOf(r, primary forestall.Resource) bool {
	return r.Health != forestall.HealthFailed || primary.HealthSince.Sub(r.HealthSince) <= sameFailureWindow
}
