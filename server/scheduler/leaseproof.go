package scheduler

import (
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

// Grants describes a writer that continues without servers on peer lease grants.
type Grants struct {
	Writer forestall.ResourceID `json:"writer"`
	// From lists the members that can make its lease expire by not granting it.
	From []forestall.ResourceID `json:"from,omitempty"`
}

func grantsOf(s fsm.State, g forestall.Group) *Grants {
	writer, ok := s.SteadyWriter(g.Spec.ID)
	if !ok || s.CheckStopsWithoutGrants(writer, "") == nil {
		return nil
	}
	out := &Grants{Writer: writer.ID}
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
func (c *fleetTotals) resolvePoweredOff(in *Snapshot) {
	off := in.Asked.PoweredOff
	if in.Federation == nil || !strings.HasPrefix(string(off), fsm.PoweredOffDatacenter) {
		return
	}
	for n := range c.state.Nodes() {
		if c.state.ConfirmsOff(off, n.ID) && c.view.Nodes[n.ID].Connected {
			return
		}
	}
	for _, m := range in.Members {
		if (m.IsActive() || facts.Unfenced(&m.Resource)) && c.state.ConfirmsOff(off, m.Node) {
			in.Asked.PoweredOff, in.Federation.DelegateOff = m.Node, string(off) == fsm.PoweredOffDatacenter+in.Federation.Delegate
		}
	}
}
