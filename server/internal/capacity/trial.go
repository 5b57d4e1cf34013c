package capacity

import (
	"context"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// reliedOn returns the host sizes that automatic groups would create only after a failure, followed
// by those that they avoid because of a failed launch. Without a trial, neither would be tested.
func (s solution) reliedOn() []offerKey {
	var planned, avoided []offerKey
	for i, m := range s.members {
		if o := s.plan.Groups[i]; automatic(m.Spec.Policy, forestall.PreProvision) {
			if limit := m.Spec.Policy.SpendLimit; o.Count == 0 && (limit == 0 || s.placement(i, o).Tiers[0].Hourly <= limit) {
				planned = append(planned, s.keys[o.Offer])
			}
			avoided = append(avoided, m.avoided...)
		}
	}
	return slices.Compact(append(planned, avoided...))
}

// startTrial requests one host if groups rely on a provider that has not shown that it works.
func (c *Controller) startTrial(ctx context.Context, e forestall.Environment, stocks map[string]*stock) {
	s, site := c.State(), c.sites[e.ID]
	if site.failing || site.list.began.IsZero() || c.now.Before(c.ledger(e.ID).Launches.TrialAfter) || slices.ContainsFunc(hostsIn(s, e.ID), fsm.Host.Pending) {
		return
	}
	seen := map[offerKey]bool{}
	for _, key := range c.relied {
		if have := stocks[key.size]; key.environment == e.ID && have != nil && !seen[key] {
			if seen[key] = true; s.UnprovenLaunch(e, key.size) != "" && c.add(ctx, e, have, fsm.ProviderTrial, forestall.ReasonTrial, false) {
				return
			}
		}
	}
}
