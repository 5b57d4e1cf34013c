package federation

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/alerting"
	"github.com/forestall/forestall/server/internal/federation/sites"
)

// ownAlerts describes this datacenter's connection to the federation.
func (p *Participant) ownAlerts() (all []forestall.Alert) {
	record := p.record()
	for _, d := range record.Datacenters {
		if !p.reachable(d.Name) {
			all = append(all, forestall.Alert{Name: "DatacenterUnreachable", Subject: d.Name, Severity: "warning", Summary: fmt.Sprintf("%s is unreachable from %s", d.Name, p.name())})
		}
	}
	if advice := p.rebuildAdvice(); advice != "" {
		all = append(all, forestall.Alert{Name: "StateRecovered", Subject: sites.LogName, Severity: "critical", Summary: advice})
	}
	switch {
	case p.leader().Address != "":
	case len(record.Unconfirmed) > 0 || p.displaced():
		all = append(all, forestall.Alert{Name: "FederationLeaderLost", Severity: "critical", Summary: p.rejoinAdvice()})
	case record.ID != "":
		all = append(all, forestall.Alert{Name: "FederationLeaderLost", Severity: "critical", Summary: p.name() + " cannot reach a leader of the federation log, so only the cross-site groups that are delegated to it can fail over here; local groups are not affected"})
	}
	return all
}

// Alerts returns the alerts that a datacenter raises for the federation. They include
// those of the cross-site groups, so that each datacenter's receivers get them.
func (p *Participant) Alerts() []forestall.Alert {
	all := append(p.ownAlerts(), p.isolationAlerts()...)
	for _, a := range p.State().Alerts() {
		if (a.Group != "" || a.Name == alerting.EnvironmentLost) && a.Ended.IsZero() && !p.assumed(a.Group) && !slices.ContainsFunc(all, func(own forestall.Alert) bool { return own.Key() == a.Key() }) {
			all = append(all, forestall.Alert{Name: a.Name, Group: a.Group, Node: a.Node, Subject: a.Subject, Severity: a.Severity, Summary: a.Summary})
		}
	}
	return all
}
