package guards

import (
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// GuardEnvironmentApproval is the guard that holds back the failovers out of a lost environment.
const GuardEnvironmentApproval = "environment-approval"

const (
	// lossSpread is how long another host must keep reporting after a failure, to show that the
	// whole environment was not lost. The hosts of a lost environment stop within a few seconds
	// of each other, and each is detected only after two missed reports.
	lossSpread = 8 * time.Second
	// ReturnGrace is how long a reconnected host is not counted as proof that its environment is
	// up, because the hosts of a lost environment return one by one.
	ReturnGrace = time.Minute
)

// InService blocks an automatic planned move into an evacuated environment.
func InService(k *situation.Group, p situation.Proposal) forestall.Guard {
	if to := k.Environment(situation.Target(p)); k.In.Asked != nil || !situation.IsPlannedMove(p.Kind) || to == nil || !to.Evacuated || to.ID == situation.EnvOf(p.Source) {
		return forestall.Guard{}
	}
	return situation.NewGuard("environment-evacuated", false, fmt.Sprintf("an operator has failed over %s", situation.Target(p)), "an environment in service",
		fmt.Sprintf("run forestall environment failback %s, or forestall environment cancel %[1]s", situation.Target(p)))
}

// EnvironmentApproved is the guard for an environment with failover: approve. It passes if an
// operator has failed over the environment, or if the environment is known to be still up.
func EnvironmentApproved(k *situation.Group, p situation.Proposal) forestall.Guard {
	const limit = "a host that still reports, or an operator's approval"
	m, e := p.Source, k.Environment(situation.EnvOf(p.Source))
	if k.In.Asked != nil || p.Kind != forestall.Failover || e == nil || e.Failover != forestall.Approve {
		return forestall.Guard{}
	}
	failed := m.HealthSince
	if m.Seen != nil && !m.Seen.FailingSince.IsZero() && m.Seen.FailingSince.Before(failed) {
		failed = m.Seen.FailingSince
	}
	approve := "run forestall environment failover " + string(e.ID)
	switch {
	case e.Evacuated:
		return situation.NewGuard(GuardEnvironmentApproval, true, fmt.Sprintf("an operator has failed over %s", e.ID), limit, "")
	case k.Exited(m) && k.Reporting(m):
		return situation.NewGuard(GuardEnvironmentApproval, true, fmt.Sprintf("the agent on %s reported the failure", m.Node), limit, "")
	case e.Survivors == 0:
		return situation.NewGuard(GuardEnvironmentApproval, false, fmt.Sprintf("all hosts of %s are lost or have only just returned, and it has failover: approve", e.ID), limit, approve)
	}
	return situation.NewGuard(GuardEnvironmentApproval, k.In.Now.Sub(failed) >= lossSpread, fmt.Sprintf("hosts of %s that report %s after the failure: %d", e.ID, k.Age(failed), e.Survivors), limit,
		fmt.Sprintf("wait until they have outlived it by %s, or %s", lossSpread, approve))
}

// CrossSite is the guard for a move to another datacenter.
func CrossSite(k *situation.Group, p situation.Proposal) forestall.Guard {
	const name = "datacenter"
	if !situation.Moves(p.Kind) || k.Distance(p.Source, p.Destination) == 0 {
		return forestall.Guard{}
	}
	f, asked, to := k.In.Federation, k.In.Asked, k.Datacenter(p.Destination)
	manual := p.Kind == forestall.Failover && !f.Automatic
	switch {
	case asked == nil && p.Kind != forestall.Failover && slices.Contains(f.Evacuated, to):
		return situation.NewGuard(name, false, to+" is evacuated", "a datacenter in service", "forestall datacenter evacuate "+to+" --cancel")
	case manual && asked == nil:
		return situation.NewGuard(name, false, "the federation has no witness, so a failover to "+to+" is manual", "a witness or a third datacenter",
			"run forestall group failover "+string(k.In.Spec.ID)+", or add a witness")
	case manual && !k.MultiWriter() && !k.Node(p.Source).Connected && asked.PoweredOff != p.Source.Node:
		return situation.NewGuard(name, false, fmt.Sprintf("without a witness, %s keeps writing while its datacenter is unreachable", p.Source.ID), "a primary that has stopped",
			powerOffAdvice(k, p.Source))
	}
	return situation.NewGuard(name, true, "the group may move to "+to, "", "")
}
