package scheduler

import (
	"slices"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// displaced places every instance that l would leave without a standby, in the planner's order, so
// that each uses up capacity for the next. It returns the first placement of each group.
func (s Survey) displaced(l loss) map[forestall.GroupID]*placement {
	if placed, ok := s.placed[l]; ok {
		return placed
	}
	lost, groups := s.lostInstances(l)
	c, placed := newFleetTotals(s.c.state, s.c.view, s.c.now), map[forestall.GroupID]*placement{}
	rented := rentedHosts{state: c.state, spending: map[forestall.EnvironmentID]*fsm.Spending{}, slots: map[hostKind]int{}}
	for _, g := range c.byPriority(groups) {
		for range lost[g.Spec.ID] {
			k, _ := l.detect(c.groupSnapshot(g))
			d, p := k.recovery()
			if p == nil || g.Spec.Stopped() {
				break
			}
			if placed[g.Spec.ID] == nil {
				placed[g.Spec.ID] = p
			}
			if d.Group, d.Environment, d.Node = g.Spec.ID, p.env, p.node; p.feasible() && p.node != "" {
				c.account(d)
			} else if p.feasible() {
				p.checks = append(p.checks, rented.reserve(hostKind{p.env, p.size}))
			}
		}
	}
	s.placed[l] = placed
	return placed
}

// lostInstances counts, by group, the active instances that l covers beyond the surviving standbys.
func (s Survey) lostInstances(l loss) (lost map[forestall.GroupID]int, groups []forestall.GroupID) {
	resources := s.c.state.ResourcesOn(l.node)
	for _, n := range s.c.state.Occupancy(l.env) {
		resources = append(resources, s.c.state.ResourcesOn(n.Node)...)
	}
	lost = map[forestall.GroupID]int{}
	for _, r := range resources {
		if r.IsActive() {
			lost[r.Group]++
			groups = append(groups, r.Group)
		}
	}
	slices.Sort(groups)
	groups = slices.Compact(groups)
	for _, id := range groups {
		for _, r := range s.c.state.ResourcesOf(id) {
			if r.Role == forestall.RoleStandby && r.Health != forestall.HealthFailed && !l.covers(r.Environment, r.Node) {
				lost[id]--
			}
		}
	}
	return lost, groups
}

// recovery returns where the failed source would start again without a standby, or nil if it would not.
func (k *situation) recovery() (forestall.Decision, *placement) {
	switch can := k.in.Spec.Capabilities(); {
	case can.HoldsData, k.fixedMembers():
	case can.SharedStorage && !k.stateless():
		return forestall.Decision{Operation: forestall.Failover, Source: k.source.ID}, k.restartElsewhere().place
	case k.stateless(), len(k.standbyRules()) > 0:
		return forestall.Decision{Operation: forestall.PreProvision, Destination: k.in.Status.NextID}, k.placeReplacement(k.standbyRules())
	}
	return forestall.Decision{}, nil
}

type hostKind struct {
	env  forestall.EnvironmentID
	size string
}

// rentedHosts counts the hosts that providers would have to add after one loss.
type rentedHosts struct {
	state    fsm.State
	spending map[forestall.EnvironmentID]*fsm.Spending
	slots    map[hostKind]int // free on stopped, booting and added hosts
}

// reserve takes one slot on a host that is not running yet. The guard fails if that exceeds a limit.
func (r rentedHosts) reserve(kind hostKind) forestall.Guard {
	e, _ := r.state.Environment(kind.env)
	if r.spending[e.ID] == nil {
		r.spending[e.ID] = new(r.state.Spending(e))
		for _, h := range r.state.Hosts() {
			if h.Environment == e.ID && (h.Pending() || h.State == fsm.HostStopping || h.State == fsm.HostStopped) {
				r.slots[hostKind{e.ID, h.Size.Name}] += max(1, h.Size.Slots)
			}
		}
	}
	if spent := r.spending[e.ID]; r.slots[kind] == 0 {
		size, _ := e.Provider.Size(kind.size)
		if why := spent.Blocks(size.HourlyCost, true); why != "" {
			return guard("host-capacity", false, why, "an available host", "raise the limit, or add a standby rule for another environment")
		}
		spent.Hosts, spent.Hourly, r.slots[kind] = spent.Hosts+1, spent.Hourly+size.HourlyCost, max(1, size.Slots)
	}
	r.slots[kind]--
	return guard("host-capacity", true, "within the limits", "an available host", "")
}
