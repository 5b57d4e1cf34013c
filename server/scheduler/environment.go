package scheduler

import (
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
)

// GuardEnvironmentApproval is the guard that holds back the failovers out of a lost environment.
const GuardEnvironmentApproval = "environment-approval"

const (
	// lossSpread is how long another host must keep reporting after a failure, to show that the
	// whole environment was not lost. The hosts of a lost environment stop within a few seconds
	// of each other, and each is detected only after two missed reports.
	lossSpread = 8 * time.Second
	// returnGrace is how long a reconnected host is not counted as proof that its environment is
	// up, because the hosts of a lost environment return one by one.
	returnGrace = time.Minute
)

// isPlannedMove reports whether kind moves a source that is still working.
func isPlannedMove(kind forestall.OperationKind) bool {
	return slices.Contains([]forestall.OperationKind{forestall.Switchover, forestall.Failback, forestall.Migrate}, kind)
}

// inService blocks an automatic planned move into an evacuated environment.
func inService(k *situation, p proposal) forestall.Guard {
	if to := k.environment(target(p)); k.in.Asked != nil || !isPlannedMove(p.kind) || to == nil || !to.Evacuated || to.ID == envOf(p.source) {
		return forestall.Guard{}
	}
	return guard("environment-evacuated", false, fmt.Sprintf("an operator has failed over %s", target(p)), "an environment in service",
		fmt.Sprintf("run forestall environment failback %s, or forestall environment cancel %[1]s", target(p)))
}

// environmentApproved is the guard for an environment with failover: approve. It passes if an
// operator has failed over the environment, or if the environment is known to be still up.
func environmentApproved(k *situation, p proposal) forestall.Guard {
	const limit = "a host that still reports, or an operator's approval"
	m, e := p.source, k.environment(envOf(p.source))
	if k.in.Asked != nil || p.kind != forestall.Failover || e == nil || e.Failover != forestall.Approve {
		return forestall.Guard{}
	}
	failed := m.HealthSince
	if m.Seen != nil && !m.Seen.FailingSince.IsZero() && m.Seen.FailingSince.Before(failed) {
		failed = m.Seen.FailingSince
	}
	approve := "run forestall environment failover " + string(e.ID)
	switch {
	case e.Evacuated:
		return guard(GuardEnvironmentApproval, true, fmt.Sprintf("an operator has failed over %s", e.ID), limit, "")
	case k.exited(m) && k.reporting(m):
		return guard(GuardEnvironmentApproval, true, fmt.Sprintf("the agent on %s reported the failure", m.Node), limit, "")
	case e.Survivors == 0:
		return guard(GuardEnvironmentApproval, false, fmt.Sprintf("all hosts of %s are lost or have only just returned, and it has failover: approve", e.ID), limit, approve)
	}
	return guard(GuardEnvironmentApproval, k.in.Now.Sub(failed) >= lossSpread, fmt.Sprintf("hosts of %s that report %s after the failure: %d", e.ID, k.age(failed), e.Survivors), limit,
		fmt.Sprintf("wait until they have outlived it by %s, or %s", lossSpread, approve))
}

// noteEnvironment records in p whether the environment is evacuated and how many of its hosts
// still report, for their guards.
func (c *fleetTotals) noteEnvironment(p *EnvironmentInfo) {
	p.Evacuated = c.state.Evacuated(p.ID)
	if p.Failover != forestall.Approve {
		return
	}
	for _, n := range p.Nodes {
		since := c.view.Nodes[n.ID].Since
		returned := since.Sub(c.view.Since) > facts.EvidenceTTL && c.now.Sub(since) < returnGrace // all agents reconnect to a new leader
		if n.Connected && !n.Late && !returned {
			p.Survivors++
		}
	}
}
