package fsm

import (
	"fmt"

	"github.com/forestall/forestall/api/forestall"
)

// SetLeaseScope selects the members whose peer lease grants the writer of Epoch needs: those
// of its own datacenter, or all.
type SetLeaseScope struct {
	Group    forestall.GroupID `json:"group"`
	Epoch    uint64            `json:"epoch"`
	SiteOnly bool              `json:"site_only"`
}

func (SetLeaseScope) command() {}

// SiteOnly reports whether the current writer of g needs grants only from its own datacenter.
func SiteOnly(g forestall.Group) bool {
	return g.ControlLoss.Epoch == g.Epoch && g.ControlLoss.SiteOnly
}

// needsGrantFrom reports whether writer needs a peer lease grant from the site of m. Without a
// witness, a WAN failure stops the federation log, so the writer needs only its own site.
func (s State) needsGrantFrom(writer, m forestall.Resource) bool {
	if s.sameSite(writer, m) {
		return true
	}
	g, _ := s.Group(writer.Group)
	return s.Federation().Automatic && !SiteOnly(g)
}

func (s State) sameSite(a, b forestall.Resource) bool {
	return s.DatacenterOf(a.Environment) == s.DatacenterOf(b.Environment)
}

func (t *tx) setLeaseScope(c SetLeaseScope) error {
	g, writer, err := t.grantedWriter("lease scope", c.Group, c.Epoch)
	if err != nil || g.ControlLoss.SiteOnly == c.SiteOnly {
		return err
	}
	if err := t.checkNotDelegated(g.Spec.ID); err != nil {
		return fmt.Errorf("lease scope of %s: %w", c.Group, err)
	}
	g.ControlLoss.SiteOnly = c.SiteOnly
	t.putGroupRecord(g)
	about, site := forestall.Event{Group: c.Group}, t.DatacenterOf(writer.Environment)
	if c.SiteOnly {
		t.emit(EventGroupChanged, info, about, g, "%s will keep running if %s is isolated, because no other datacenter can take over automatically", writer.ID, site)
		return nil
	}
	// A member in another datacenter can prove the writer's lease expiry only after the writer
	// has confirmed a member list that includes it.
	for _, m := range t.ResourcesOf(c.Group) {
		if !t.sameSite(writer, m) {
			m.Joined = t.index
			t.putResource(m)
		}
	}
	t.emit(EventGroupChanged, info, about, g, "%s will stop if %s is isolated, so that another datacenter can take over", writer.ID, site)
	return nil
}

// SteadyWriter returns the writer of a single-writer group, unless it is being replaced.
func (s State) SteadyWriter(id forestall.GroupID) (forestall.Resource, bool) {
	for _, r := range s.ResourcesOf(id) {
		if r.Role == forestall.RoleWriter && r.Phase == forestall.Steady {
			return r, true
		}
	}
	return forestall.Resource{}, false
}
