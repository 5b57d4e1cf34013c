package protection

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler/internal/fleet"
	"github.com/forestall/forestall/server/scheduler/internal/policy"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// displacement is the result of placing all instances that one loss would leave without a standby.
type displacement struct {
	placed map[forestall.GroupID]*situation.Placement // the first of each group
	// short holds the environments that cannot take all of them. No group can rely on such an
	// environment, because the failures are not detected in a fixed order.
	short map[forestall.EnvironmentID]forestall.Protection
}

// displaced places the instances in turn, so that each uses up capacity for the next.
func (s Survey) displaced(l loss) displacement {
	if all, ok := s.cache.losses[l]; ok {
		return all
	}
	all := displacement{map[forestall.GroupID]*situation.Placement{}, map[forestall.EnvironmentID]forestall.Protection{}}
	lost, groups := s.lostInstances(l)
	c := fleet.New(s.c.State, s.c.View, s.c.Now)
	rented := rentedHosts{state: c.State, spending: map[forestall.EnvironmentID]*fsm.Spending{}, slots: map[hostKind]int{}}
	for _, g := range c.ByPriority(groups) {
		for range lost[g.Spec.ID] {
			d, p := recovery(c, g, l)
			if p == nil {
				break
			}
			if d.Group, d.Environment, d.Node = g.Spec.ID, p.Environment, p.Node; p.Feasible() && p.Node != "" {
				c.Account(d)
			} else if p.Feasible() {
				p.Checks = append(p.Checks, rented.reserve(hostKind{p.Environment, p.Size}))
			}
			if p.Feasible() {
				all.placed[d.Group] = cmp.Or(all.placed[d.Group], p)
			} else if _, alone := recovery(s.c, g, l); alone != nil && alone.Feasible() {
				veto := p.Checks[slices.IndexFunc(p.Checks, func(g forestall.Guard) bool { return !g.OK && g.Name != situation.GuardHostReady })]
				for _, e := range s.c.GroupSnapshot(g).Places {
					all.short[e.ID] = unprotected(veto.Name, fmt.Sprintf("the capacity does not suffice for all groups of %s; for %s, %s", l, d.Group, veto.Value), veto.Lifts)
				}
			}
		}
	}
	s.cache.losses[l] = all
	return all
}

// lostInstances counts, by group, the active instances that l covers beyond the surviving standbys.
func (s Survey) lostInstances(l loss) (lost map[forestall.GroupID]int, groups []forestall.GroupID) {
	resources := s.c.State.ResourcesOn(l.node)
	for _, n := range s.c.State.Occupancy(l.env) {
		resources = append(resources, s.c.State.ResourcesOn(n.Node)...)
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
		for _, r := range s.c.State.ResourcesOf(id) {
			if r.Role == forestall.RoleStandby && r.Health != forestall.HealthFailed && !l.covers(r.Environment, r.Node) {
				lost[id]--
			}
		}
	}
	return lost, groups
}

// recovery returns where the planner would start g again after l once its standbys are used up. The
// placement is nil if it would not.
func recovery(c *fleet.Totals, g forestall.Group, l loss) (forestall.Decision, *situation.Placement) {
	in := c.GroupSnapshot(g)
	in.Members = slices.DeleteFunc(in.Members, func(m situation.Member) bool { return m.Role == forestall.RoleStandby })
	k, _ := l.detect(in)
	v := policy.Choose(k)
	if v.Autonomy == forestall.Observe || k.Can.FixedMembers {
		return v.Decision, nil
	}
	return forestall.Decision{Operation: v.Proposal.Kind, Source: v.Source, Destination: v.Destination}, v.Proposal.Place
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
			return situation.NewGuard("host-capacity", false, why, "an available host", "raise the limit, or add a standby rule for another environment")
		}
		spent.Hosts, spent.Hourly, r.slots[kind] = spent.Hosts+1, spent.Hourly+size.HourlyCost, max(1, size.Slots)
	}
	r.slots[kind]--
	return situation.NewGuard("host-capacity", true, "within the limits", "an available host", "")
}
