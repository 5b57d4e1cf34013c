package guards

import (
	"fmt"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// RetryHandOver is the "retry" guard, limited to the attempts since the shutdown began.
func RetryHandOver(k *situation.Group, p situation.Proposal) forestall.Guard {
	a := k.Attempt(p.Kind)
	ago, wait := k.Age(a.EndedAt), situation.RetryAfter<<min(max(a.Failures-1, 0), 3)
	switch {
	case a.EndedAt.Before(k.Node(p.Source).ShutdownSince), a.Failures == 0 && !a.Refused:
		return situation.NewGuard("retry", true, "no failed attempt", "", "")
	case a.Refused:
		return situation.NewGuard("retry", false, fmt.Sprintf("cancelled by an operator %s ago", ago), "no cancellation during this shutdown", "start the operation manually")
	}
	return situation.NewGuard("retry", ago >= wait, fmt.Sprintf("the last attempt failed %s ago", ago), wait.String()+" since the last attempt", "wait for the next retry, or fix the last error"+situation.Because(a.Why))
}

func shutdownVeto(n forestall.NodeID) forestall.Guard {
	return situation.NewGuard("destination-capacity", false, string(n)+" is shutting down", "a node that stays up", "wait until the host is back; if it does not reboot, restart its agent")
}

// StaysUp blocks the start of an existing resource on a node that is shutting down. For other
// operations, placement and the destination-capacity guard avoid such nodes.
func StaysUp(k *situation.Group, p situation.Proposal) forestall.Guard {
	var m *situation.Member
	switch p.Kind {
	case forestall.Restart, forestall.RollingRestart:
		m = p.Source
	case forestall.PreProvision, forestall.Rollout:
		m = p.Destination
	}
	if m == nil || !k.Node(m).ShuttingDown() {
		return forestall.Guard{}
	}
	return shutdownVeto(m.Node)
}
