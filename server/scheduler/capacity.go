package scheduler

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// guardHostReady names the guard that fails while a placement waits for a provider to create a
// host.
const guardHostReady = "host-ready"

// Sizing is the planner's input from the optimizer and the load measurements.
type Sizing struct {
	Target fsm.StandbyTarget `json:"target,omitzero"`
	Reason string            `json:"reason,omitempty"`
	Served map[string]int    `json:"served,omitempty"` // see fsm.Usage
}

// Supply describes the capacity that can still be added to an environment.
type Supply struct {
	Hourly  forestall.Money    `json:"hourly"`            // current spend
	Boot    forestall.Duration `json:"boot,omitempty"`    // measured time until a new host connects
	Blocked map[string]string  `json:"blocked,omitempty"` // by size: why no further host is available
	// Unproven is why the provider cannot be relied on to create a host, with the remedy. CheckedAt is
	// when it last responded. They affect only the protection status.
	Unproven  string    `json:"-"`
	CheckedAt time.Time `json:"-"`

	unprovenSizes map[string]string // like Unproven, for each size
}

// Demand is a placement that is blocked only by a missing host.
type Demand struct {
	Environment forestall.EnvironmentID
	Size        string
	Slots       int
	Reason      string
}

// Demand returns the hosts that the planner is waiting for on behalf of g.
func (s Survey) Demand(g forestall.Group) (Demand, bool) {
	demand := newSituation(s.c.snapshot(g)).choose().demand
	return demand, demand.Slots > 0
}

// Throughput returns the request rate that one standby of a rule can serve on a host size,
// or 0 if it is unknown. served holds the measurements by size.
func Throughput(r forestall.StandbyRule, size forestall.HostSize, served map[string]int) (rate int, measured bool) {
	if declared := cmp.Or(r.RequestsPerSecond, size.RequestsPerSecond); declared > 0 {
		return declared, false
	}
	return served[size.Name], true
}

// addSupply adds the provider's hosts and the environment's current spending to p.
func (c *fleetTotals) addSupply(p *EnvironmentInfo) {
	if p.Provider == nil && p.SpendLimit == 0 {
		return
	}
	spending := c.state.Spending(p.Environment)
	ledger, _ := c.state.Ledger(p.ID)
	p.Supply = &Supply{Hourly: spending.Hourly, Boot: ledger.Boot, Blocked: map[string]string{}}
	if p.Provider == nil {
		return
	}
	p.Supply.Unproven, p.Supply.CheckedAt = UnprovenProvider(c.state, c.view, p.Environment, ""), c.view.Providers[p.ID].CheckedAt
	p.Supply.unprovenSizes = map[string]string{}
	for _, size := range p.Provider.Sizes {
		if ledger.Blocked[size.Name].Failures > 0 {
			p.Supply.unprovenSizes[size.Name] = UnprovenProvider(c.state, c.view, p.Environment, size.Name)
		}
	}
	p.Provider = &forestall.HostProvider{Type: p.Provider.Type, Sizes: p.Provider.Sizes} // viewers can read decisions
	for i := range p.Nodes {
		if h, ok := c.state.Host(p.Nodes[i].ID); ok {
			p.Nodes[i].Size = h.Size.Name
			p.Nodes[i].Connected = p.Nodes[i].Connected && !c.state.Parked(h.ID)
		}
	}
	pending, stopped := map[string]bool{}, map[string]forestall.Money{}
	for _, h := range c.state.Hosts() {
		switch {
		case h.Environment != p.ID || h.Unverified:
		case h.Pending() || h.State == fsm.HostStopping:
			pending[h.Size.Name] = true
		case h.State == fsm.HostStopped:
			stopped[h.Size.Name] = h.HourlyCost()
		}
	}
	for _, size := range p.Provider.Sizes {
		paid, exists := stopped[size.Name]
		why := spending.Blocks(size.HourlyCost-paid, !exists)
		if b := ledger.Blocked[size.Name]; b.Active(c.now) {
			why = b.Reason
		}
		if why != "" && !pending[size.Name] {
			p.Supply.Blocked[size.Name] = why
		}
	}
}

// applySizing rewrites the snapshot's standby rules so that they keep the standbys that the
// cost optimizer chose. Rules for the chosen environment come first, and the others remain as
// fallbacks.
func (c *fleetTotals) applySizing(in *Snapshot) {
	u, ok := c.state.Usage(in.Spec.ID)
	if !ok {
		return
	}
	in.Sizing = &Sizing{Target: u.Target, Reason: u.Reason, Served: u.Served}
	if declaredCopies(in.Spec) != nil {
		return
	}
	var first, rest []forestall.StandbyRule
	for _, r := range in.Spec.Standbys {
		if r.Environment == u.Target.Environment {
			first = append(first, r)
		} else {
			rest = append(rest, r)
		}
	}
	in.Spec.Standbys = append(first, rest...)
	count := u.Target.Count
	if count == 0 {
		return
	}
	k := newSituation(*in)
	if misfits := len(k.misfits()); len(k.standby)-misfits < count { // replace them before they are removed
		count += min(misfits, count)
	}
	for _, r := range k.in.Spec.Standbys {
		r.When.Always, r.Count, r.Tier = true, count, u.Target.Tier
		in.Spec.Standbys = append(in.Spec.Standbys, r)
	}
}

// misfits returns the standbys whose tier or size differs from the optimizer's target.
func (k *situation) misfits() (out []*Member) {
	if k.in.Sizing == nil || k.in.Sizing.Target.Count == 0 || !k.in.Spec.Optimized() {
		return nil
	}
	t := k.in.Sizing.Target
	for _, m := range k.standby {
		if size := k.node(m).Size; m.Tier != t.Tier || m.Environment == t.Environment && size != "" && t.Size != "" && size != t.Size {
			out = append(out, m)
		}
	}
	return out
}

// removable returns the candidates for removal when the group has too many standbys. Standbys
// of the wrong tier or size go first.
func (k *situation) removable() []*Member {
	if k.copies != nil {
		return k.extraCopies()
	}
	if misfits := k.misfits(); len(misfits) > 0 {
		return misfits
	}
	return k.standby
}

func (k *situation) targetReason() string {
	if k.in.Sizing == nil || k.in.Sizing.Target.Count == 0 {
		return ""
	}
	return "; the plan is " + k.in.Sizing.Reason
}

// ruleFor returns the first rule for env, or the zero rule.
func (k *situation) ruleFor(env forestall.EnvironmentID) forestall.StandbyRule {
	for _, r := range k.in.Spec.Standbys {
		if r.Environment == env && k.matchesKind(r) {
			return r
		}
	}
	return forestall.StandbyRule{}
}

// throughput returns the request rate that one instance can serve on a host of the given size,
// and the rate per instance that the standby rule requires.
func (k *situation) throughput(r forestall.StandbyRule, size forestall.HostSize) (have, need int) {
	have, _ = Throughput(r, size, cmp.Or(k.in.Sizing, &Sizing{}).Served)
	n := max(1, k.in.Spec.Instances)
	return have, (r.Minimum.RequestsPerSecond + n - 1) / n
}

// sizes returns the provider's sizes that suit the group, cheapest first. If none meets
// the minimum, it returns the fastest.
func (k *situation) sizes(e *EnvironmentInfo) []forestall.HostSize {
	if e.Provider == nil {
		return nil
	}
	rule := k.ruleFor(e.ID)
	rule.Size = k.in.Spec.HostSize(rule)
	if s := k.in.Sizing; s != nil && s.Target.Environment == e.ID {
		rule.Size = cmp.Or(rule.Size, s.Target.Size)
	}
	if size, ok := e.Provider.Size(rule.Size); ok {
		return []forestall.HostSize{size}
	}
	lacks := func(s forestall.HostSize) int {
		have, need := k.throughput(rule, s)
		return max(0, need-have)
	}
	all := slices.SortedStableFunc(slices.Values(e.Provider.Sizes), func(a, b forestall.HostSize) int {
		return cmp.Or(cmp.Compare(lacks(a), lacks(b)), cmp.Compare(a.HourlyCost, b.HourlyCost))
	})
	return slices.DeleteFunc(slices.Clone(all), func(s forestall.HostSize) bool { return lacks(s) > lacks(all[0]) })
}

// suits reports whether the node has one of the given host sizes, or was not created by a
// provider.
func suits(n NodeInfo, sizes []forestall.HostSize) bool {
	return n.Size == "" || slices.ContainsFunc(sizes, func(s forestall.HostSize) bool { return s.Name == n.Size })
}

// packing returns a node's sort key for bin packing: hosts created by a provider are used
// last, fullest first.
func packing(n NodeInfo) int {
	if n.Size == "" {
		return 0
	}
	return n.Slots - n.Used
}

// awaitHost adds the host size, price and failing guard to a placement that needs a new host,
// because environment e has no eligible node yet.
func (k *situation) awaitHost(p *placement, e *EnvironmentInfo, sizes []forestall.HostSize) *placement {
	p.size = sizes[max(0, slices.IndexFunc(sizes, func(s forestall.HostSize) bool { return e.Supply.Blocked[s.Name] == "" }))].Name
	p.hourly = k.hourly(e.ID, p.tier, p.size)
	if e.Capacity > 0 {
		p.checks = append(p.checks, slotLimit(e, e.Capacity))
	}
	if why := e.Supply.Blocked[p.size]; why != "" {
		p.checks = append(p.checks, guard("host-capacity", false, why, "an available host", "raise the limit or fix the provider, or add a standby rule for another environment"))
		return p
	}
	remedy := fmt.Sprintf("run forestall host create %s --size %s", e.ID, p.size)
	if k.in.Asked == nil && k.autonomy(proposal{kind: forestall.PreProvision}) == forestall.Auto {
		remedy = "wait for a new host to join; see forestall host list"
	}
	p.checks = append(p.checks, guard(guardHostReady, false, fmt.Sprintf("no host of size %s in %s has a free slot", p.size, e.ID), "a connected host", remedy))
	return p
}

func slotLimit(e *EnvironmentInfo, limit int) forestall.Guard {
	return guard("environment-capacity", e.Used < limit, fmt.Sprintf("%d slots used in %s", e.Used, e.ID), fmt.Sprint("fewer than ", limit), "raise the capacity of "+string(e.ID)+", or remove resources from it")
}

// bootsTooSlowly reports whether the source will have failed before a new host for placement p
// has booted. Another standby rule is then preferred.
func (k *situation) bootsTooSlowly(p *placement, forecast bool) bool {
	if p.node != "" || k.failed() {
		return p.node == ""
	}
	if !forecast || k.source.Score == nil || k.source.Score.MedianMS <= 0 {
		return false
	}
	return (k.environment(p.env).Supply.Boot + k.in.Activation[p.tier]).D() > time.Duration(k.source.Score.MedianMS)*time.Millisecond
}

// environmentSpend returns the guard for the environment's spend limit, if one applies. It
// does not apply on a host created by a provider, whose cost is already counted.
func (k *situation) environmentSpend(p *placement) []forestall.Guard {
	e := k.environment(p.env)
	if e == nil || e.Supply == nil || e.SpendLimit == 0 || p.size != "" || p.hourly == 0 {
		return nil
	}
	total := e.Supply.Hourly + p.hourly
	return []forestall.Guard{guard("spend", total <= e.SpendLimit, fmt.Sprintf("%s per hour in %s", total, e.ID), e.SpendLimit.String(), "raise the spend_limit of environment "+string(e.ID))}
}

// tooSlow returns a failing guard if m cannot serve its share of the minimum request rate.
func (k *situation) tooSlow(m *Member) (forestall.Guard, bool) {
	rule, e := k.ruleFor(m.Environment), k.environment(m.Environment)
	if rule.Minimum.RequestsPerSecond == 0 || e == nil {
		return forestall.Guard{}, false
	}
	size, _ := e.Provider.Size(k.node(m).Size)
	have, need := k.throughput(rule, size)
	return guard("destination-minimum", have >= need, fmt.Sprintf("%s is known to serve %d requests per second", m.ID, have), fmt.Sprint("at least ", need),
		"use a larger size, or declare requests_per_second on the size or the standby rule"), have < need
}
