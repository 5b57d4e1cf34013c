package fleet

import (
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

func federationOf(s fsm.State, g forestall.Group) *situation.Federation {
	f := s.Federation()
	if !f.Log {
		return nil
	}
	delegation, _ := s.Delegated(g.Spec.ID)
	out := &situation.Federation{Automatic: f.Automatic, Grants: GrantsOf(s, g), Delegate: delegation.Datacenter}
	for _, d := range f.Datacenters {
		if d.Evacuation != nil {
			out.Evacuated = append(out.Evacuated, d.Name)
		}
	}
	return out
}

func GrantsOf(s fsm.State, g forestall.Group) *situation.Grants {
	writer, ok := s.SteadyWriter(g.Spec.ID)
	if !ok || s.CheckStopsWithoutGrants(writer, "") == nil {
		return nil
	}
	out := &situation.Grants{Writer: writer.ID}
	for _, m := range s.Members(writer) {
		if s.CheckStopsWithoutGrants(writer, m.ID) == nil {
			out.From = append(out.From, m.ID)
		}
	}
	return out
}

// resolvePoweredOff translates an operator's confirmation that a datacenter is powered off
// into one for the node that hosts the group's active resource there. It does nothing if any
// node of that datacenter is connected.
func (c *Totals) resolvePoweredOff(in *situation.Snapshot) {
	off := in.Asked.PoweredOff
	if in.Federation == nil || !strings.HasPrefix(string(off), fsm.PoweredOffDatacenter) {
		return
	}
	for n := range c.State.Nodes() {
		if c.State.ConfirmsOff(off, n.ID) && c.View.Nodes[n.ID].Connected {
			return
		}
	}
	for _, m := range in.Members {
		if (m.IsActive() || facts.Unfenced(&m.Resource)) && c.State.ConfirmsOff(off, m.Node) {
			in.Asked.PoweredOff, in.Federation.DelegateOff = m.Node, string(off) == fsm.PoweredOffDatacenter+in.Federation.Delegate
		}
	}
}
