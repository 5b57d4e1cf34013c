package scaling

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/demand"
	"github.com/forestall/forestall/server/fsm"
)

const (
	alertOverloaded  = "GroupOverloaded"
	alertIneffective = "ScalingIneffective"

	// An overload raises its alert after losingFor if losingShare of the requests are lost, and otherwise after queuingFor.
	losingFor, losingShare, queuingFor = 10 * time.Second, 0.05, time.Minute
	// relapseWithin is how long that alert outlasts the overload.
	relapseWithin = 30 * time.Second
	maxAlerts     = fsm.MaxAlerts / 16
)

func (t *group) overloaded(now time.Time) bool { return now.Sub(t.overloadedAt) < relapseWithin }

// recallOverloads keeps a new leader from replacing the instances that its predecessor found overloaded.
func recallOverloads(s fsm.State, m Meter, now time.Time) {
	for _, a := range s.Alerts() {
		if a.Name != alertOverloaded || !a.Ended.IsZero() {
			continue
		}
		var active []demand.Instance
		for _, r := range s.ResourcesOf(a.Group) {
			if r.IsActive() {
				active = append(active, demand.Instance{ID: string(r.ID)})
			}
		}
		m.NoteLoad(a.Group, active, demand.Pressure{Saturated: true}, now)
	}
}

func (t *group) noteOverload(now time.Time) {
	if len(t.supply.routed) == 0 { // the group is down
		return
	}
	if lasted, lost := t.Overload(); lasted >= queuingFor || lasted >= losingFor && lost >= losingShare || lasted > 0 && t.overloaded(now) {
		t.overloadedAt = now
	}
}

// describeOverload returns "" unless the group is overloaded.
func (t *group) describeOverload(now time.Time) string {
	if !t.overloaded(now) {
		return ""
	}
	effect := "requests queue at " + demand.Round(t.Rate()) + " per second"
	if lasted, lost := t.Overload(); lasted == 0 { // it may have ended, or an earlier leader has measured it
		effect = "requests have recently queued or failed"
	} else if lost >= losingShare {
		effect = fmt.Sprintf("it loses %.0f %% of %s", 100*lost, demand.PerSecond(t.Rate()))
	}
	return fmt.Sprintf("%s with %s; %s", effect, instances(len(t.supply.routed)), cmp.Or(t.obstacle(), "Forestall adds instances, and checks whether they help"))
}

// Alerts returns the alerts about added instances that have not helped.
func (c *Controller) Alerts(now time.Time) (all []forestall.Alert) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, t := range c.groups {
		// The alert continues while an overloaded group tries again.
		if ceiling := t.State().Ceiling; t.supply.most > 0 && (ceiling.Instances > 0 || ceiling.Tried > 0 && t.overloaded(now)) {
			all = append(all, forestall.Alert{
				Name: alertIneffective, Severity: "warning", Group: id,
				Summary: fmt.Sprintf("the instances that were added to %s are removed again: %s; %s", id, ceiling, checkShared),
			})
		}
	}
	slices.SortFunc(all, func(a, b forestall.Alert) int { return cmp.Compare(a.Key(), b.Key()) })
	return all[:min(len(all), maxAlerts)]
}
