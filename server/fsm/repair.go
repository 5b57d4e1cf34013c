package fsm

import "github.com/forestall/forestall/api/forestall"

// recordRepairFailure stores the cause of a failed rejoin on its destination. The operation
// cannot hold it, because a group keeps only its latest operations.
func (t *tx) recordRepairFailure(o forestall.Operation, c EndOperation) {
	r, ok := t.Resource(o.Destination)
	switch {
	case ok && c.Cause != "":
		r.Repair = forestall.RepairFailure{Cause: c.Cause, Error: c.Error, Remedy: c.Remedy, Failures: r.Repair.Failures + 1, At: t.now}
	case hasFailedRepair(r) && o.Kind == forestall.PreProvision && c.State == forestall.Succeeded: // a reconnection to an external primary has no transition
		r.Repair = forestall.RepairFailure{}
	default:
		return
	}
	r.Index = t.index
	t.putResource(r)
}

// clearRepairFailure removes that record from a resource that becomes ready or active.
func clearRepairFailure(m *pendingTransition) {
	if m.Trigger == TriggerReady || m.after.IsActive() {
		m.after.Repair = forestall.RepairFailure{}
	}
}

func hasFailedRepair(r forestall.Resource) bool { return r.Repair.Cause != "" }

func checkRepairCause(c forestall.RepairCause) error {
	return checkEnum("repair cause", c, forestall.RepairUnknown, forestall.RepairSource, forestall.RepairConfiguration, forestall.RepairSlow, forestall.RepairHost, forestall.RepairDiverged)
}
