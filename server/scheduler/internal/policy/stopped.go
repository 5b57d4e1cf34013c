package policy

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// nextToStopOrStart returns a resource of a service that is not in the state that the spec asks for, or nil.
// Active instances stop first, so that a standby misses nothing, and start first. A resource that
// cannot change now comes last.
func nextToStopOrStart(k *situation.Group) *situation.Member {
	var all []*situation.Member
	for i := range k.In.Members {
		m := &k.In.Members[i]
		runs := m.ShouldRun() || k.Running(m) && m.Phase != forestall.Retiring
		if k.In.Spec.Stopped() && runs || !k.In.Spec.Stopped() && m.Stopped && m.Role != forestall.RoleNone {
			all = append(all, m)
		}
	}
	if all == nil {
		return nil
	}
	rank := func(m *situation.Member) int {
		return 2*situation.Count(!k.AgentAvailable(m) || k.HoldOn(m) != nil) + situation.Count(!m.IsActive())
	}
	return slices.MinFunc(all, func(a, b *situation.Member) int { return rank(a) - rank(b) })
}

func stoppedService(k *situation.Group) bool {
	return k.In.Spec.Stopped() || nextToStopOrStart(k) != nil
}

// applyState stops or starts one resource. Applying the spec was the operator's consent. No other rule
// applies to a service that should be stopped.
func applyState(k *situation.Group) situation.Proposal {
	m := nextToStopOrStart(k)
	p := situation.Proposal{Act: true, Kind: forestall.StartVM, Consented: true, Source: m, Why: "state is running"}
	if k.In.Spec.Stopped() {
		p.Kind, p.Why = forestall.StopVM, "state is stopped"
	}
	switch {
	case m == nil:
		p = situation.Proposal{Why: fmt.Sprintf("%s; to start the service, run forestall group start %s", p.Why, k.In.Spec.ID)}
	case !mayStart(k, p):
		p = k.AwaitOperation()
	case !k.AgentAvailable(m):
		p = situation.Proposal{Why: fmt.Sprintf("%s, but %s cannot %s until the agent on %s reports", p.Why, m.ID, p.Kind, m.Node)}
	}
	p.Final = k.In.Spec.Stopped()
	return p
}

// notStopped blocks the manual operations on a stopped group.
func notStopped(k *situation.Group, _ situation.Proposal) forestall.Guard {
	return situation.NewGuard("source", false, k.Can.StateField()+" is stopped", "a group that should run", "run forestall group start "+string(k.In.Spec.ID))
}
