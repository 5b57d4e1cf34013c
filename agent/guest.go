package agent

import (
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/collect"
)

// reportAsGuest reports this host's evidence for the VM that the agent runs in, if any.
func (a *Agent) reportAsGuest(now time.Time) {
	resources := a.assignments.Current().Resources
	for i := range resources {
		as := &resources[i]
		if as.Own || as.Spec.GuestNode(as.Resource) != a.cfg.Node {
			continue
		}
		for _, e := range a.evidence.Observe(collect.Batch{Resource: as.Resource.ID, At: now.UTC()}, as.Spec) {
			// Steal time is the hypervisor's problem, and its own agent reports it.
			if signal, ok := strings.CutPrefix(e.Signal, "host."); ok && !strings.HasPrefix(signal, "cpu.steal") {
				e.Signal, e.Reason = forestall.GuestSignals+signal, "in the guest: "+e.Reason
				a.outbox.AddEvidence(e)
			}
		}
	}
}
