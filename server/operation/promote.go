package operation

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

// catchUpWithin is how long a stopped primary's successor may take to become promotable
// before another standby, or the former primary, is chosen. Clients wait meanwhile.
const catchUpWithin = 10 * time.Second

// blocker returns what would prevent the promotion of a switchover's destination, or "".
// It is checked before clients are held, and again before the primary is stopped.
func (r run) blocker() string {
	if ready, why := r.ready(r.dst); !ready {
		return why
	}
	if err := r.s.MayActivate(r.op, r.dst, r.now); err != nil {
		return err.Error()
	}
	src, dst := r.v.Seen[r.src.ID], r.v.Seen[r.dst.ID]
	switch eligible := facts.Eligibility(&r.dst, r.op.ID); {
	case !r.v.Connected[r.dst.Node]:
		return fmt.Sprintf("the agent on %s is not connected", r.dst.Node)
	case !eligible.OK:
		return eligible.Why
	case dst.Replayed.Known() && dst.Running == "no":
		return "it is stopped, so it cannot receive the primary's last writes; switch over to a hot standby"
	case dst.Replayed.Known() && dst.Replayed.CompareTimeline(src.Replayed) < 0:
		return fmt.Sprintf("it is at %s, on an earlier timeline than the primary at %s", dst.Replayed, src.Replayed)
	case dst.Flush.Stalled && dst.Received.Known() && dst.Received.Less(src.Received):
		return fmt.Sprintf("it has stopped receiving the primary's log at %s; check its disk and the network", dst.Received)
	}
	return ""
}

// reachable reports whether the agent of res is connected and reporting. The connection
// to a lost host can stay open for some time.
func (r run) reachable(res forestall.Resource) bool {
	seen, ok := r.v.Seen[res.ID]
	return r.v.Connected[res.Node] && (!ok || r.now.Sub(seen.At) <= freshFor)
}

// acknowledgedFence reports whether the fenced primary's agent is still reporting, and can
// therefore serve the primary's log. That is never so after fencing by lease expiry, because
// the host has not reported for a whole lease.
func (r run) acknowledgedFence() bool {
	return r.reachable(r.src) && r.now.Sub(r.v.Seen[r.src.ID].At) < max(r.s.Cluster().LeaseTTL, 2*time.Second)
}

// agentSilent reports whether the agent of res has been silent for too long to wait for its task.
func (r run) agentSilent(res forestall.Resource) bool {
	return r.now.Sub(r.v.Seen[res.ID].At) > 2*freshFor && r.waited() > 2*freshFor
}

// mayEscalate reports whether a move whose source failed may continue as a failover. With
// asynchronous replication that can lose writes, which needs consent (safety rule 3).
func (r run) mayEscalate() bool {
	return r.op.Kind == forestall.Failover || facts.LeastLoss(new(r.spec.Capabilities())) <= r.acceptedLoss()
}

// successor returns the resource to promote, or why there is none. unchecked is true if
// it is promoted without data checks, because an operator accepted data loss.
func (r run) successor() (next forestall.Resource, unchecked bool, why string) {
	best, why := r.candidate()
	if !fsm.AcceptsLoss(r.op) {
		return best, false, why
	}
	chosen := r.op.Manual.Target == r.dst.ID && best.ID != r.dst.ID
	if (best.ID == "" || chosen) && !r.tried() && fsm.Promotable(r.dst) && r.reachable(r.dst) {
		return r.dst, true, ""
	}
	return best, false, why
}

// tried reports whether this operation has already attempted a promotion.
func (r run) tried() bool { return r.steps(string(forestall.VerbActivate)) > 0 }

// lastResort returns the commands that begin the promotion of a destination that is not a
// ready standby. The driver starts it on its own data.
func (r run) lastResort(p fsm.Proof, why string) []fsm.Command {
	begin := r.transition(r.dst.ID, fsm.TriggerActivate, "%s", why)
	begin.Role, begin.Health, begin.Phase, begin.Epoch = forestall.RoleStandby, forestall.Unknown, forestall.Activating, r.g.NextEpoch()
	return []fsm.Command{
		r.nextEpoch(p, forestall.Position{}), begin,
		r.newStepFor(forestall.VerbActivate, r.dst, "%s; epoch %d granted to %s", why, r.g.NextEpoch(), r.dst.ID),
	}
}

// neverLeased reports whether res was chosen for promotion but never obtained a lease, because
// the last lease that this leader granted was the former primary's. An agent promotes only
// while it holds a lease, so res is still a standby.
func (r run) neverLeased(res forestall.Resource) bool {
	return res.Role == forestall.RoleStandby && r.src.Phase == forestall.Quarantine &&
		r.v.LeaseEpoch != 0 && r.v.LeaseEpoch <= r.src.Epoch
}

// poweredOff reports whether an operator confirmed that the node of res is powered off,
// the node has stayed silent, and the lease has expired.
func (r run) poweredOff(res forestall.Resource) bool {
	return r.op.Manual != nil && r.op.Manual.PoweredOff == res.Node && !r.reachable(res) && !r.v.Seen[res.ID].At.After(r.op.CreatedAt) &&
		r.v.LeaseIdle > forestall.LeaseExpiryWait(r.s.LongestLease(r.g))
}

// forceHint names the command that ends a wait for a resource with all acknowledged writes.
func (r run) forceHint() string {
	return fmt.Sprintf("to promote another copy anyway, run forestall group failover %s --accept-data-loss", r.op.Group)
}

// fenceHint names the command that ends a wait for the fencing of res.
func (r run) fenceHint(res forestall.Resource) string {
	return fmt.Sprintf("restart its agent, or power off %s and run forestall group failover %s --powered-off %s", res.Node, r.op.Group, res.Node)
}

// startSuccessors returns the tasks that start the stopped or hung standbys of a group whose
// primary is down, so that a failover can promote one. A recovering standby reports too low a
// replication position. If the failover must compare positions, a standby is therefore started
// only if its agent can report that it is still recovering.
func startSuccessors(s fsm.State, g forestall.Group, v View, now time.Time) []forestall.Task {
	if g.Deleting || g.Spec.Policy.Autonomy == forestall.Observe {
		return nil
	}
	op, _ := s.Operation(g.Operation)
	compares := g.Sync.Held.K > 0 && g.Sync.Held.Quorum() != 1
	var tasks []forestall.Task
	for _, m := range s.ResourcesOf(g.Spec.ID) {
		id, seen := m.ID, v.Seen[m.ID]
		hung := m.Health == forestall.HealthFailed && seen.Unreplayed && !seen.Received.Known()
		if seen.Running != "no" && !hung || compares && !seen.Unreplayed || !s.Successor(m, false) {
			continue
		}
		if !onHold(s, m, now) && fsm.Restarting(op) != id && now.Sub(seen.At) <= freshFor {
			tasks = append(tasks, forestall.Task{
				ID:   forestall.TaskID(fmt.Sprintf("%s.start.%d", id, now.Truncate(restartWithin).Unix())),
				Node: m.Node, Verb: forestall.VerbRestart, Group: m.Group, Resource: id, Epoch: g.Epoch,
				Role: forestall.RoleStandby, Tier: m.Tier, Timeout: forestall.Duration(restartWithin),
			})
		}
	}
	return tasks
}

// onHold reports whether a pause, maintenance or the kill switch applies to m.
func onHold(s fsm.State, m forestall.Resource, now time.Time) bool {
	return slices.ContainsFunc(fsm.Modes(), func(e fsm.ModeEffect) bool {
		_, ok := s.HoldAt(now, e.Mode, m.Group, m.ID)
		return ok
	})
}

// steps counts the operation's steps whose name begins with verb.
func (r run) steps(verb string) (n int) {
	for _, st := range r.op.Steps {
		if strings.HasPrefix(st.Name, verb) {
			n++
		}
	}
	return n
}
