package fsm

import (
	"cmp"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/demand"
)

const (
	// ClassScaleOut is the class of a decision to add an instance for the load.
	ClassScaleOut = "scale-out"
	// eventScaled is emitted when the load changes the number of instances that a group should have.
	eventScaled = "group.scaled"
)

// Demand holds what is known about a group's request rate and capacity.
type Demand struct {
	Group forestall.GroupID `json:"group"`
	demand.State
}

// PutDemand stores a Demand. It does nothing if the group no longer exists.
type PutDemand struct{ Demand Demand }

// Scale sets the number of instances that a group's load needs.
type Scale struct {
	Group     forestall.GroupID `json:"group"`
	Instances int               `json:"instances"`
	Reason    string            `json:"reason"`
}

func (PutDemand) command() {}
func (Scale) command()     {}

// Demand returns the stored demand of a group, or else the hourly rates that an earlier release has
// stored. The caller must not modify its history.
func (s State) Demand(g forestall.GroupID) Demand {
	d, ok := s.demands.get(string(g))
	if !ok {
		u, _ := s.Usage(g)
		d.Group, d.History = g, demand.FromHours(u.Load, u.LoadHour)
	}
	return d
}

func (t *tx) putDemand(d Demand) {
	if _, ok := t.Group(d.Group); ok {
		t.demands.put(string(d.Group), d)
	}
}

func (t *tx) scale(c Scale) error {
	g, ok := t.Group(c.Group)
	if !ok {
		return unknown("group", c.Group)
	}
	declared, before := g.Spec.WithDefaults().Instances, g.WantedInstances()
	if c.Instances < declared || c.Instances > max(declared, g.Spec.MaxInstances) {
		return refusef("scale %s to %d instances: its spec allows %d to %d", c.Group, c.Instances, declared, max(declared, g.Spec.MaxInstances))
	}
	if g.ScaledTo = c.Instances; c.Instances == declared {
		g.ScaledTo = 0
	}
	if t.putGroupRecord(g); c.Instances != before {
		t.emit(eventScaled, info, forestall.Event{Group: c.Group}, c, "scaling %s from %d to %d instances: %s", c.Group, before, c.Instances, c.Reason)
	}
	return nil
}

// WantedInstances is like g.WantedInstances. While the load needs more than the spec declares, the source
// and the destination of a rollout's round count as one, because they share one instance's traffic.
func (s State) WantedInstances(g forestall.Group) int {
	n := g.WantedInstances()
	if o, open := s.openRollout(g); open && g.ScaledTo > 0 {
		source, _ := s.Resource(o.Source)
		if destination, _ := s.Resource(o.Destination); source.IsActive() && destination.IsActive() {
			n++
		}
	}
	return n
}

// AddsForLoad reports whether o activates an instance for the load.
func (s State) AddsForLoad(o forestall.Operation) bool { return s.decidedAs(o, ClassScaleOut) }

// AddedForLoad returns the active ones of a group's members beyond the declared number. Those away from home
// are chosen first, and then the newest. They count toward the spend limits.
func AddedForLoad(members []forestall.Resource, declared int, home forestall.EnvironmentID) []forestall.Resource {
	active := slices.DeleteFunc(slices.Clone(members), func(r forestall.Resource) bool { return !r.IsActive() })
	away := func(r forestall.Resource) int {
		if r.Environment == home {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(active, func(a, b forestall.Resource) int { return cmp.Or(away(a)-away(b), a.PhaseSince.Compare(b.PhaseSince)) })
	return active[min(len(active), max(1, declared)):]
}

func (s State) addedForLoad(r forestall.Resource) bool {
	g, _ := s.Group(r.Group)
	return g.Spec.MaxInstances > 0 &&
		slices.ContainsFunc(AddedForLoad(s.ResourcesOf(r.Group), g.Spec.Instances, g.Spec.Home), func(a forestall.Resource) bool { return a.ID == r.ID })
}
