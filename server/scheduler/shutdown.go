package scheduler

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

// mayStart reports whether the group has no running operation, or p may preempt it.
func (k *situation) mayStart(p proposal) bool { return operation(k, p).OK }

func (n NodeInfo) shuttingDown() bool { return !n.ShutdownSince.IsZero() }

// leaving returns a working active instance whose host is shutting down, or nil. If node is not
// empty, only that host counts.
func (k *situation) leaving(node forestall.NodeID) *Member {
	for _, m := range k.active {
		if m.Health != forestall.HealthFailed && (node == "" || m.Node == node) && k.node(m).shuttingDown() && !m.Stopped && !m.stoppedByShutdown() {
			return m
		}
	}
	return nil
}

// stoppedByShutdown reports whether a shutdown of its host has stopped m.
func (m *Member) stoppedByShutdown() bool {
	return m.Seen != nil && m.Seen.StoppedByShutdown
}

// handOver moves m off its host: a VM by live migration, and anything else by a switchover. A
// service without a standby first gets one, if it has a standby rule.
func (k *situation) handOver(m *Member) proposal {
	p := proposal{act: true, handOver: true, kind: forestall.Switchover, source: m, why: fmt.Sprintf("%s is shutting down", m.Node)}
	usable := slices.DeleteFunc(slices.Clone(k.standby), func(s *Member) bool {
		return !k.takeover(proposal{kind: p.kind, source: m, dest: s}).OK() || k.holdOn(m, s) != nil
	})
	if len(usable) == 0 {
		usable = k.standby // the guards explain what is wrong with them
	}
	p.dest = k.bestOf(usable, proposal{kind: p.kind, source: m})
	if k.isVM() {
		place := k.placeVM(forestall.Migrate, m, "", "")
		if p.dest == nil || place.node != "" && !k.failedDuringShutdown(k.attempt(forestall.Migrate), m) {
			p.kind, p.dest, p.place = forestall.Migrate, nil, place
		}
		return p
	}
	// Copying a database would take longer than a shutdown.
	if rules := k.unmetRules(func(forestall.StandbyRule) bool { return true }); p.dest == nil && rules != nil && !k.can.HoldsData && !k.can.FixedMembers {
		p.kind, p.place = forestall.PreProvision, k.placeBy(rules, false)
	}
	return p
}

// failedDuringShutdown reports whether the last attempt recorded in a failed after the host of
// m began to shut down.
func (k *situation) failedDuringShutdown(a Attempt, m *Member) bool {
	return a.Failures != 0 && !a.EndedAt.Before(k.node(m).ShutdownSince)
}

// retryHandOver is the "retry" guard, limited to the attempts since the shutdown began.
func retryHandOver(k *situation, p proposal) forestall.Guard {
	a := k.attempt(p.kind)
	ago, wait := k.age(a.EndedAt), retryAfter<<min(max(a.Failures-1, 0), 3)
	switch {
	case a.EndedAt.Before(k.node(p.source).ShutdownSince), a.Failures == 0 && !a.Refused:
		return guard("retry", true, "no failed attempt", "", "")
	case a.Refused:
		return guard("retry", false, fmt.Sprintf("cancelled by an operator %s ago", ago), "no cancellation during this shutdown", "start the operation manually")
	}
	return guard("retry", ago >= wait, fmt.Sprintf("the last attempt failed %s ago", ago), wait.String()+" since the last attempt", "wait for the next retry, or fix the last error"+because(a.Why))
}

func shutdownVeto(n forestall.NodeID) forestall.Guard {
	return guard("destination-capacity", false, string(n)+" is shutting down", "a node that stays up", "wait until the host is back; if it does not reboot, restart its agent")
}

// returned reports whether the source is down only because a shutdown stopped it, and its host is
// back. After a failed start, the failure policy takes over.
func (k *situation) returned() bool {
	m, a := k.source, k.attempt(forestall.Restart)
	return k.exited(m) && m.Seen.StoppedByShutdown && k.restartable() && (a.Failures == 0 || a.EndedAt.Before(m.HealthSince))
}

// resume starts the source again. Like the first start of a declared instance, it needs no approval.
func (k *situation) resume() proposal {
	m := k.source
	return proposal{act: true, kind: forestall.Restart, source: m, consented: true, why: fmt.Sprintf("%s was stopped for a shutdown of %s, which is back", m.ID, m.Node)}
}

// HandOver reports whether node should delay its shutdown for g. reason explains why g is still
// active there, and is empty if it is not.
func (s Survey) HandOver(g forestall.Group, node forestall.NodeID) (pending bool, reason string) {
	k := newSituation(s.c.snapshot(g))
	op, m := k.in.Status.Operation, k.leaving(node)
	involved := func(m Member) bool { return m.Node == node && (m.ID == op.Source || m.ID == op.Destination) }
	switch {
	case op != nil && op.State == forestall.AwaitingApproval && m != nil && op.Source == m.ID && k.autonomy(k.handOver(m)) == forestall.Approve:
		return true, "waiting for forestall operation approve " + string(op.ID)
	case op != nil && op.movesResource() && slices.ContainsFunc(k.in.Members, involved):
		return true, fmt.Sprintf("%s %s is running", op.Kind, op.ID)
	case m == nil:
		return false, ""
	}
	p := k.handOver(m)
	d := k.evaluate(fsm.ClassShutdown, p)
	for _, veto := range d.Guards {
		if !veto.OK && !k.mayPassSoon(veto, p) {
			return false, fmt.Sprintf("not handed over: blocked by guard %s: %s (required: %s)", veto.Name, veto.Value, veto.Limit)
		}
	}
	if veto := d.Vetoed(); veto != nil {
		return true, "waiting for guard " + veto.Name
	}
	return true, "starting a " + string(p.kind)
}

// movesResource reports whether op is a move or migration that is not waiting for approval.
func (op *RunningOperation) movesResource() bool {
	return op.State != forestall.AwaitingApproval && (moves(op.Kind) || op.Kind == forestall.Migrate)
}

// mayPassSoon reports whether a guard that blocks a move during a host's shutdown is worth
// waiting for.
func (k *situation) mayPassSoon(veto forestall.Guard, p proposal) bool {
	switch veto.Name {
	case "operation":
		return k.in.Status.Operation.Kind != forestall.Rollout && k.in.Status.Operation.State != forestall.AwaitingApproval
	case "retry":
		return !k.attempt(p.kind).Refused
	case "destination-ready", "destination-capacity":
		return p.place == nil && slices.ContainsFunc(k.in.Members, func(m Member) bool {
			rejoins := m.Phase == forestall.Quarantine && k.can.HoldsData
			stays := k.node(&m).Connected && !k.node(&m).shuttingDown()
			return (m.Role == forestall.RoleStandby || m.Phase == forestall.Provisioning || rejoins) && (stays || k.mayBeRebooting(&m, p.source))
		})
	}
	return false
}

// mayBeRebooting reports whether the host of a database's copy has just disconnected, other than
// by shutting down together with that of source. If source stopped now, that copy would return
// without its latest writes.
func (k *situation) mayBeRebooting(m, source *Member) bool {
	n := k.node(m)
	return k.can.HoldsData && !n.Connected && k.unchangedFor(m) < k.pol.HoldDown.D() &&
		n.ShutdownSince.Before(k.node(source).ShutdownSince.Add(-facts.EvidenceTTL))
}

// staysUp blocks the start of an existing resource on a node that is shutting down. For other
// operations, placement and the destination-capacity guard avoid such nodes.
func staysUp(k *situation, p proposal) forestall.Guard {
	var m *Member
	switch p.kind {
	case forestall.Restart, forestall.RollingRestart:
		m = p.source
	case forestall.PreProvision, forestall.Rollout:
		m = p.dest
	}
	if m == nil || !k.node(m).shuttingDown() {
		return forestall.Guard{}
	}
	return shutdownVeto(m.Node)
}

// hostReturned reports whether the source can start again after a shutdown of its host.
func (k *situation) hostReturned() bool { return k.failed() && k.returned() && k.mayStart(k.resume()) }

// hostShutsDown reports whether a working instance can leave a host that is shutting down.
func (k *situation) hostShutsDown() bool {
	m := k.leaving("")
	return m != nil && !k.failed() && k.mayStart(k.handOver(m))
}

// leaveHost hands over an instance. If that is blocked, later rules run only when a standby needs a
// repair, which may unblock the move.
func (k *situation) leaveHost() proposal {
	p := k.handOver(k.leaving(""))
	p.final = k.rejoinCandidate() == nil
	return p
}
