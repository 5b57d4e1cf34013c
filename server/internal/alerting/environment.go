package alerting

import (
	"fmt"
	"maps"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler"
)

// EnvironmentLost fires while the failovers out of a lost environment wait for an operator.
const EnvironmentLost = "EnvironmentLost"

func (in ruleInput) environmentAlerts() (out []forestall.Alert) {
	waiting := map[forestall.EnvironmentID]bool{}
	for _, d := range in.decisions {
		if slices.ContainsFunc(d.Guards, func(g forestall.Guard) bool { return g.Name == scheduler.GuardEnvironmentApproval && !g.OK }) {
			source, _ := in.state.Resource(d.Source)
			waiting[source.Environment] = true
		}
	}
	if len(waiting) == 0 {
		return nil
	}
	for n := range in.state.Nodes() {
		if in.view.Nodes[n.ID].Connected {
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
