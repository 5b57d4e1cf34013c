package operation

import (
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// startMargin lets a driver report that start_timeout has passed before its task times out.
const startMargin = 30 * time.Second

// allowStart extends the usual limit of a task or step that starts an instance, so that it
// covers the group's start timeout.
func allowStart(spec forestall.GroupSpec, usual time.Duration) time.Duration {
	if limit := spec.StartLimit(); limit > 0 {
		return max(usual, limit+startMargin)
	}
	return usual
}

// startLimit returns the time limit of a task that may start a resource.
func (r run) startLimit(usual time.Duration) time.Duration { return allowStart(r.spec, usual) }

// activationLimit returns the time limit for activating the destination. A hot or warm process has
// already started, so a failover does not wait for the start timeout if it hangs.
func (r run) activationLimit() time.Duration {
	switch {
	case r.spec.Process == nil, r.dst.ID == r.src.ID:
		return r.startLimit(activateWithin)
	case r.dst.Tier == forestall.Cold:
		return r.startLimit(provisionWithin)
	}
	return activateWithin
}

// stopLimit returns the time limit of a task that stops an instance gracefully.
func stopLimit(spec forestall.GroupSpec) time.Duration {
	if p := spec.Process; p != nil {
		return max(retireWithin, p.StopGrace.D()+retireWithin/2)
	}
	return retireWithin
}

// unitStopWithin limits the planned stop of a systemd unit, whose own TimeoutStopSec usually ends it
// much earlier. The leader does not know that setting, so it allows the longest process.stop_grace.
const unitStopWithin = 10*time.Minute + retireWithin/2

// plannedStopLimit is like stopLimit, but waits for a systemd unit while the agent of res is connected.
// The repair of a failing source does not wait that long.
func (r run) plannedStopLimit(res forestall.Resource) time.Duration {
	if r.spec.Systemd != nil && r.v.Connected[res.Node] && !r.urgent() {
		return unitStopWithin
	}
	return stopLimit(r.spec)
}

// reconfigureLimit returns the time limit for restarting one member. The agent reserves a third
// of it for a start with the previous configuration.
func reconfigureLimit(spec forestall.GroupSpec) time.Duration {
	return reconfigureWithin + 3*(spec.StartTimeout.D()+stopLimit(spec)-retireWithin)
}

// instanceTime returns how long a step may wait for an instance to start or stop, in addition to its own limit.
func instanceTime(spec forestall.GroupSpec, step string) time.Duration {
	switch verb, _, _ := strings.Cut(step, "-"); verb {
	case "activate", "restart", "start":
		return spec.StartLimit()
	case "rejoin", "drill", "undo": // their limits allow for the default
		return spec.StartTimeout.D()
	case "stop", "fence", "deprovision", "retire":
		return stopLimit(spec) - retireWithin
	}
	return 0
}

// onlyPortChecked reports whether an open port is the only sign that an instance has started.
// A prefork server opens its port before it loads the application, and exits if that fails.
func (r run) onlyPortChecked() bool {
	return r.spec.StartLimit() > 0 && len(r.spec.Probes) == 0 && !r.spec.IsWorker() && (r.spec.Process == nil || r.spec.Process.Ready == nil)
}

// watchNewProcess rolls back if the provisioned process exits. Without probes, it waits stableFor
// for that, unless a failover needs the process.
func (r run) watchNewProcess() (s Step, pending bool) {
	seen := r.v.Seen[r.dst.ID]
	switch age := seen.At.Sub(r.op.StepSince); {
	case r.spec.Process == nil || r.dst.Tier != forestall.Hot || r.isRejoin() || !r.onlyPortChecked():
	case seen.Running == "no" && age > 0:
		return r.abort("%s exited after its start: %s", r.dst.ID, seen.Why), true
	case age < stableFor && r.waited() < stableFor+freshFor && !r.groupDown():
		return wait("checking that %s keeps running, because the group has no probes", r.dst.ID), true
	}
	return Step{}, false
}
