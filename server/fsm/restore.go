package fsm

import "github.com/forestall/forestall/api/forestall"

// StepStopForRestore is the first step of a restore after its point of no return.
const StepStopForRestore = "stop"

var restoreKinds = []forestall.OperationKind{forestall.RestoreBackup}

func steadyWriter(r forestall.Resource) bool {
	return r.Role == forestall.RoleWriter && r.Phase == forestall.Steady
}

// commitRestore is the point of no return of restore o. In one log entry, it takes the primary out
// of service and quarantines every other copy as diverged, whether or not its node is reachable.
// It claims the standbys, which o then rebuilds.
func (t *tx) commitRestore(g forestall.Group, o *forestall.Operation) error {
	why := "its data is from before restore " + string(o.ID)
	for _, r := range t.ResourcesOf(o.Group) {
		switch {
		case r.ID == o.Source:
			t.force(r, TriggerDrain, r.Health, forestall.Draining, "its data is being replaced with a backup")
		case mayWrite(r):
			return refusef("guard sole-writer: %s may write too: it is %s in phase %s", r.ID, r.Role, r.Phase)
		case r.Phase != forestall.Retiring:
			m := &pendingTransition{Transition: Transition{Reason: why}, before: r, after: r, group: g}
			m.after.Role, m.after.Phase, m.after.Diverged = forestall.RoleNone, forestall.Quarantine, true
			if r.Role == forestall.RoleStandby {
				m.after.Claim = o.ID
			}
			t.applyTransition(&rule{trigger: TriggerQuarantine}, m)
		}
	}
	if g.Sync.Writer != "" {
		t.putSync(g, forestall.SyncState{Writer: o.Source}, "no standby has the data that %s is restoring", o.Source)
	}
	o.NoReturn = true
	return nil
}

// checkDiverged allows a diverged resource only one way to a role: a completed rejoin, which
// replaces its data with the primary's and clears the mark.
func checkDiverged(m *pendingTransition) error {
	switch {
	case !m.before.Diverged || m.after.Role == forestall.RoleNone:
	case m.Trigger == TriggerReady:
		m.after.Diverged = false
	default:
		return refusef("guard destination: %s has data from before a restore, and must rejoin as a standby first", m.Resource)
	}
	return nil
}
