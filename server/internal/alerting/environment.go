package alerting

import (
	"fmt"
	"maps"
	"slices"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/scheduler"
)

// EnvironmentLost fires while the failovers out of a lost environment wait for an operator.
const EnvironmentLost = "EnvironmentLost"

func (p picture) environmentAlerts() (out []forestall.Alert) {
	waiting := map[forestall.EnvironmentID]bool{}
	for _, d := range p.decisions {
		if slices.ContainsFunc(d.Guards, func(g forestall.Guard) bool { return g.Name == scheduler.GuardEnvironmentApproval && !g.OK }) {
			source, _ := p.state.Resource(d.Source)
			waiting[source.Environment] = true
		}
	}
	for n := range p.state.Nodes() {
		if p.view.Nodes[n.ID].Connected {
			delete(waiting, n.Environment)
		}
	}
	for _, e := range slices.Sorted(maps.Keys(waiting)) {
		out = append(out, forestall.Alert{
			Name: EnvironmentLost, Severity: "critical", Subject: string(e),
			Summary: fmt.Sprintf("all hosts of %s are lost, and its failover needs approval; run forestall environment failover %[1]s", e),
		})
	}
	return out
}
