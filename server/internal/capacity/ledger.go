package capacity

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler"
)

// rate holds the actual hourly cost of an environment's standby capacity, and what always-on
// standbys would cost instead.
type rate struct{ actual, alwaysOn forestall.Money }

// currentRates returns the hourly standby cost of each environment. It includes the full price
// of provider hosts, minus the slots that active instances use.
func currentRates(s fsm.State) map[forestall.EnvironmentID]*rate {
	rates := map[forestall.EnvironmentID]*rate{}
	for _, h := range s.Hosts() {
		price := h.HourlyCost()
		for _, r := range s.ResourcesOn(h.ID) {
			if r.IsActive() {
				price -= h.Size.SlotCost()
			}
		}
		entry(rates, h.Environment).actual += max(0, price)
	}
	for g := range s.Groups() {
		e, price := alwaysOn(s, g.Spec)
		entry(rates, e).alwaysOn += price
		for _, r := range s.ResourcesOf(g.Spec.ID) {
			if _, managed := s.Host(r.Node); !managed && r.Role == forestall.RoleStandby {
				entry(rates, r.Environment).actual += standbyPrice(s, g.Spec, r)
			}
		}
	}
	return rates
}

func standbyPrice(s fsm.State, spec forestall.GroupSpec, r forestall.Resource) forestall.Money {
	e, _ := s.Environment(r.Environment)
	h, _ := s.Host(r.Node)
	return spec.StandbyPrice(e, r.Tier, h.Size.Name)
}

// alwaysOn returns what the group would pay for one permanent hot standby per instance, and in
// which environment. It uses the group's first standby rule, and the cheapest host size that
// meets the rule's minimum.
func alwaysOn(s fsm.State, spec forestall.GroupSpec) (forestall.EnvironmentID, forestall.Money) {
	if len(spec.Standbys) == 0 {
		return spec.Home, 0
	}
	r, instances := spec.Standbys[0], max(1, spec.Instances)
	e, _ := s.Environment(r.Environment)
	size := spec.HostSize(r)
	if size == "" && e.Provider != nil {
		u, _ := s.Usage(spec.ID)
		lacks := func(size forestall.HostSize) int {
			have, _ := scheduler.Throughput(r, size, u.Served)
			return max(0, r.Minimum.RequestsPerSecond-have*instances)
		}
		size = slices.MinFunc(e.Provider.Sizes, func(a, b forestall.HostSize) int {
			return cmp.Or(cmp.Compare(lacks(a), lacks(b)), cmp.Compare(a.SlotCost(), b.SlotCost()))
		}).Name
	}
	return e.ID, spec.StandbyPrice(e, forestall.Hot, size) * forestall.Money(max(instances, r.Count))
}

// accrued returns the cost ledger l with the spending up to now added, at its stored hourly
// rates.
func accrued(l fsm.Ledger, now time.Time) fsm.Ledger {
	now = now.Truncate(time.Second)
	seconds := int64(max(0, now.Sub(cmp.Or(l.Until, now))) / time.Second)
	l.Spent += int64(l.Hourly) * seconds
	l.AlwaysOn += int64(l.AlwaysOnHourly) * seconds
	l.Since, l.Until = cmp.Or(l.Since, now), now
	return l
}

// ledger returns an up-to-date copy of an environment's ledger.
func (c *Controller) ledger(e forestall.EnvironmentID) fsm.Ledger {
	stored, _ := c.State().Ledger(e)
	l := accrued(stored, c.now)
	l.Environment, l.Blocked = e, map[string]fsm.SizeBlock{}
	maps.Copy(l.Blocked, stored.Blocked)
	return l
}

// account updates each environment's cost ledger when its hourly rates change or an outage
// begins. An idle cluster commits nothing.
func (c *Controller) account(ctx context.Context) {
	s := c.State()
	if s.Index() == c.accounted {
		return
	}
	c.accounted = s.Index()
	rates := currentRates(s)
	for e := range s.Environments() {
		l, r := c.ledger(e.ID), *entry(rates, e.ID)
		changed := r != rate{l.Hourly, l.AlwaysOnHourly}
		l.Hourly, l.AlwaysOnHourly = r.actual, r.alwaysOn
		for _, storm := range s.Storms() {
			if storm.Environment == e.ID && storm.Since.Sub(l.OutageAt) > 24*time.Hour {
				l.Outages, l.OutageAt, changed = l.Outages+1, storm.Since, true
			}
		}
		if changed && !c.commit(ctx, fsm.PutLedger{Ledger: l}) {
			c.accounted = 0
		}
	}
}
