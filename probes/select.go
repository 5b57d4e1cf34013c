package probes

import (
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// Select returns the probes that a node runs against resource r of a group. own is
// true if r is on that node. A resource that cannot pass a probe in its current
// role and phase gets none.
func Select(spec forestall.GroupSpec, r forestall.Resource, own bool) []forestall.ProbeSpec {
	if r.Address == "" || !probed(r) || spec.Stopped() && (r.Stopped || !r.IsActive()) || r.Phase == forestall.Quarantine && (r.Stopped || spec.IsWorker()) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(spec.EffectiveProbes()), func(p forestall.ProbeSpec) bool {
		return p.Vantage == "own" && !own || p.Vantage == "peers" && own
	})
}

func probed(r forestall.Resource) bool {
	switch r.Phase {
	case forestall.Provisioning, forestall.Fencing, forestall.Retiring:
		return false
	}
	return r.IsActive() || r.Role == forestall.RoleStandby && r.Tier == forestall.Hot || r.Phase == forestall.Quarantine || r.Phase == forestall.Baseline
}
