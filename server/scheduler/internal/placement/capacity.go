package placement

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// Throughput returns the request rate that one standby of a rule can serve on a host size,
// or 0 if it is unknown. served holds the measurements by size.
func Throughput(r forestall.StandbyRule, size forestall.HostSize, served map[string]int) (rate int, measured bool) {
	if declared := cmp.Or(r.RequestsPerSecond, size.RequestsPerSecond); declared > 0 {
		return declared, false
	}
	return served[size.Name], true
}

// throughput returns the request rate that one instance can serve on a host of the given size,
// and the rate per instance that the standby rule requires.
func throughput(k *situation.Group, r forestall.StandbyRule, size forestall.HostSize) (have, need int) {
	have, _ = Throughput(r, size, cmp.Or(k.In.Sizing, &situation.Sizing{}).Served)
	n := max(1, k.In.Spec.Instances)
	return have, (r.Minimum.RequestsPerSecond + n - 1) / n
}

// Sizes returns the provider's sizes that suit the group, cheapest first. If none meets
// the minimum, it returns the fastest.
func Sizes(k *situation.Group, e *situation.EnvironmentInfo) []forestall.HostSize {
	if e.Provider == nil {
		return nil
	}
	rule := k.RuleFor(e.ID)
	rule.Size = k.In.Spec.HostSize(rule)
	if s := k.In.Sizing; s != nil && s.Target.Environment == e.ID {
		rule.Size = cmp.Or(rule.Size, s.Target.Size)
	}
	if size, ok := e.Provider.Size(rule.Size); ok {
		return []forestall.HostSize{size}
	}
	lacks := func(s forestall.HostSize) int {
		have, need := throughput(k, rule, s)
		return max(0, need-have)
	}
	all := slices.SortedStableFunc(slices.Values(e.Provider.Sizes), func(a, b forestall.HostSize) int {
		return cmp.Or(cmp.Compare(lacks(a), lacks(b)), cmp.Compare(a.HourlyCost, b.HourlyCost))
	})
	return slices.DeleteFunc(slices.Clone(all), func(s forestall.HostSize) bool { return lacks(s) > lacks(all[0]) })
}

// Suits reports whether the node has one of the given host sizes, or was not created by a
// provider.
func Suits(n situation.NodeInfo, sizes []forestall.HostSize) bool {
	return n.Size == "" || slices.ContainsFunc(sizes, func(s forestall.HostSize) bool { return s.Name == n.Size })
}

// packing returns a node's sort key for bin packing: hosts created by a provider are used
// last, fullest first.
func packing(n situation.NodeInfo) int {
	if n.Size == "" {
		return 0
	}
	return n.Slots - n.Used
}

// awaitHost adds the host size, price and failing guard to a placement that needs a new host,
// because environment e has no eligible node yet.
func awaitHost(k *situation.Group, p *situation.Placement, e *situation.EnvironmentInfo, sizes []forestall.HostSize) *situation.Placement {
	p.Size = sizes[max(0, slices.IndexFunc(sizes, func(s forestall.HostSize) bool { return e.Supply.Blocked[s.Name] == "" }))].Name
	p.Hourly = hourlyPrice(k, e.ID, p.Tier, p.Size)
	if e.Capacity > 0 {
		p.Checks = append(p.Checks, slotLimit(e, e.Capacity))
	}
	if why := e.Supply.Blocked[p.Size]; why != "" {
		p.Checks = append(p.Checks, situation.NewGuard("host-capacity", false, why, "an available host", "raise the limit or fix the provider, or add a standby rule for another environment"))
		return p
	}
	remedy := fmt.Sprintf("run forestall host create %s --size %s", e.ID, p.Size)
	if k.In.Asked == nil && k.Autonomy(situation.Proposal{Kind: forestall.PreProvision}) == forestall.Auto {
		remedy = "wait for a new host to join; see forestall host list"
	}
	p.Checks = append(p.Checks, situation.NewGuard(situation.GuardHostReady, false, fmt.Sprintf("no host of size %s in %s has a free slot", p.Size, e.ID), "a connected host", remedy))
	return p
}

func slotLimit(e *situation.EnvironmentInfo, limit int) forestall.Guard {
	return situation.NewGuard("environment-capacity", e.Used < limit, fmt.Sprintf("%d slots used in %s", e.Used, e.ID), fmt.Sprint("fewer than ", limit), "raise the capacity of "+string(e.ID)+", or remove resources from it")
}

// bootsTooSlowly reports whether the source will have failed before a new host for placement p
// has booted. Another standby rule is then preferred.
func bootsTooSlowly(k *situation.Group, p *situation.Placement, forecast bool) bool {
	if p.Node != "" || k.Failed() {
		return p.Node == ""
	}
	if !forecast || k.Source.Score == nil || k.Source.Score.MedianMS <= 0 {
		return false
	}
	return (k.Environment(p.Environment).Supply.Boot + k.In.Activation[p.Tier]).D() > time.Duration(k.Source.Score.MedianMS)*time.Millisecond
}

// environmentSpend returns the guard for the environment's spend limit, if one applies. It
// does not apply on a host created by a provider, whose cost is already counted.
func environmentSpend(k *situation.Group, p *situation.Placement) []forestall.Guard {
	e := k.Environment(p.Environment)
	if e == nil || e.Supply == nil || e.SpendLimit == 0 || p.Size != "" || p.Hourly == 0 {
		return nil
	}
	total := e.Supply.Hourly + p.Hourly
	return []forestall.Guard{situation.NewGuard("spend", total <= e.SpendLimit, fmt.Sprintf("%s per hour in %s", total, e.ID), e.SpendLimit.String(), "raise the spend_limit of environment "+string(e.ID))}
}

// TooSlow returns a failing guard if m cannot serve its share of the minimum request rate.
func TooSlow(k *situation.Group, m *situation.Member) (forestall.Guard, bool) {
	rule, e := k.RuleFor(m.Environment), k.Environment(m.Environment)
	if rule.Minimum.RequestsPerSecond == 0 || e == nil {
		return forestall.Guard{}, false
	}
	size, _ := e.Provider.Size(k.Node(m).Size)
	have, need := throughput(k, rule, size)
	return situation.NewGuard("destination-minimum", have >= need, fmt.Sprintf("%s is known to serve %d requests per second", m.ID, have), fmt.Sprint("at least ", need),
		"use a larger size, or declare requests_per_second on the size or the standby rule"), have < need
}
