package capacity

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler"
)

func amount(m forestall.Money) float64 { return float64(m) / 1000 }

func count(n int) int32 { return int32(min(max(n, 0), math.MaxInt32)) }

func checkGroup(s fsm.State, id forestall.GroupID) error {
	if _, ok := s.Group(id); !ok && id != "" {
		return fmt.Errorf("group %s: %w", id, forestall.ErrUnknown)
	}
	return nil
}

// Report returns the current spend and plans. If only is not empty, it lists just that group.
func Report(s fsm.State, v scheduler.View, now time.Time, only forestall.GroupID) (*forestallpb.GetCostResponse, error) {
	if err := checkGroup(s, only); err != nil {
		return nil, err
	}
	m := newModel(s, v, now)
	for g := range s.Groups() {
		m.add(g, usageOf(s, g, now), true)
	}
	solved, out, next := m.solve(), &forestallpb.GetCostResponse{}, 0
	for g := range s.Groups() {
		row, planned := &forestallpb.GroupCost{Group: string(g.Spec.ID), Plan: "no standby rule"}, 0
		if next < len(m.members) && m.members[next].Spec.ID == g.Spec.ID {
			row, planned = solved.group(next), solved.plan.Groups[next].Count
			next++
		}
		if only == "" || only == g.Spec.ID {
			addStandbys(row, s, g, planned)
			out.Groups = append(out.Groups, row)
		}
	}
	var total fsm.Ledger
	rates := currentRates(s)
	for _, e := range m.environments {
		l, _ := s.Ledger(e.ID)
		l = accrued(l, now)
		l.Hourly, l.AlwaysOnHourly = entry(rates, e.ID).actual, entry(rates, e.ID).alwaysOn
		out.Environments = append(out.Environments, solved.environment(e, l))
		total.Hourly, total.AlwaysOnHourly = total.Hourly+l.Hourly, total.AlwaysOnHourly+l.AlwaysOnHourly
		total.Spent, total.AlwaysOn = total.Spent+l.Spent, total.AlwaysOn+l.AlwaysOn
		if total.Since.IsZero() || l.Since.Before(total.Since) {
			total.Since = l.Since
		}
	}
	out.Total = spend(total)
	for _, h := range s.Hosts() {
		if h.State != fsm.HostDestroyed {
			out.Hosts = append(out.Hosts, HostMessage(s, h))
		}
	}
	return out, nil
}

func spend(l fsm.Ledger) *forestallpb.Spend {
	const perUnit = 1000 * 3600
	return &forestallpb.Spend{
		HourlyCost: amount(l.Hourly), AlwaysOnHourlyCost: amount(l.AlwaysOnHourly),
		Spent: float64(l.Spent) / perUnit, AlwaysOnSpent: float64(l.AlwaysOn) / perUnit, Since: convert.Time(l.Since),
	}
}

// HostMessage converts h for the API.
func HostMessage(s fsm.State, h fsm.Host) *forestallpb.ManagedHost {
	return &forestallpb.ManagedHost{
		Id: string(h.ID), Environment: string(h.Environment), Size: h.Size.Name, State: string(h.State), Instance: h.Instance,
		HourlyCost: amount(h.HourlyCost()), Slots: count(h.Size.SlotCount()), Used: count(len(s.ResourcesOn(h.ID))),
		Reason: cmp.Or(h.Kept, h.Reason), Since: convert.Time(h.Since),
	}
}

func (s solution) environment(e forestall.Environment, l fsm.Ledger) *forestallpb.EnvironmentCost {
	billed := s.state.Spending(e)
	out := &forestallpb.EnvironmentCost{
		Environment: string(e.ID), Spend: spend(l), SpendLimit: amount(e.SpendLimit), BilledHourlyCost: amount(billed.Hourly), Hosts: count(billed.Hosts),
	}
	if e.Provider != nil {
		out.Provider = e.Provider.Type
	}
	for i, pool := range s.plan.Pools {
		if n := s.Offers[i].Size.SlotCount(); s.keys[i].environment == e.ID {
			out.SpareHosts += count(pool.StoppedHosts + (pool.RunningSlots+n-1)/n)
		}
	}
	for _, a := range s.state.Alerts() {
		if a.Name == providerFailing && a.Subject == string(e.ID) && a.Ended.IsZero() {
			out.Problem = a.Summary
		}
	}
	return out
}

func (s solution) group(i int) *forestallpb.GroupCost {
	spec, o := s.members[i].Spec, s.plan.Groups[i]
	_, baseline := alwaysOn(s.state, spec)
	return &forestallpb.GroupCost{
		Group: string(spec.ID), Optimized: spec.Optimized(), HourlyCost: amount(o.Hourly), AlwaysOnHourlyCost: amount(baseline), SpendLimit: amount(spec.Policy.SpendLimit),
		TargetAvailability: s.Groups[i].Target, ExpectedAvailability: availability(o.Downtime), Plan: s.reason(i), Inputs: s.inputs(i), Problem: s.problem(i),
	}
}

// addStandbys adds the group's existing standbys to its cost report, and replaces the planned
// cost with their actual cost. The oldest standbys are labelled as planned, and the rest as
// temporary.
func addStandbys(row *forestallpb.GroupCost, s fsm.State, g forestall.Group, planned int) {
	standbys := slices.DeleteFunc(s.ResourcesOf(g.Spec.ID), func(r forestall.Resource) bool { return r.Role != forestall.RoleStandby })
	slices.SortStableFunc(standbys, func(a, b forestall.Resource) int { return a.ReadyAt.Compare(b.ReadyAt) })
	var total forestall.Money
	for i, r := range standbys {
		price, reason := standbyPrice(s, g.Spec, r), "planned: "+row.GetPlan()
		if i >= planned {
			reason = "temporary, kept for policy.min_keep and while the score is raised" + origin(s, r)
		}
		total += price
		row.Standbys = append(row.Standbys, &forestallpb.StandbyCost{Resource: string(r.ID), Node: string(r.Node), Tier: string(r.Tier), HourlyCost: amount(price), Reason: reason})
	}
	row.HourlyCost = amount(total)
	if len(standbys) < planned && row.GetProblem() == "" {
		row.Problem = fmt.Sprintf("%d of %d planned standbys exist, so the expected availability does not apply yet; see forestall explain %s", len(standbys), planned, g.Spec.ID)
	}
}

func origin(s fsm.State, r forestall.Resource) string {
	for op := range s.History(r.Group) {
		if op.Kind == forestall.PreProvision && op.Destination == r.ID {
			return "; added by " + op.RequestedBy + ": " + op.Reason
		}
	}
	return ""
}
