package operation

import "github.com/forestall/forestall"

// lists is what a writer was told last, for when no server answers it.
type lists struct {
	epoch, index uint64
	failsafe     bool
	members      []forestall.NodeID
}

// told is a renewal: it says what the writer goes by, and brings what is true now.
func (w *world) told(id forestall.ResourceID, p *proc) {
	if w.known = (lists{}); p.told.epoch == p.epoch {
		w.known = p.told
	}
	r := w.resource(id)
	p.told = lists{epoch: p.epoch, index: w.s.Index(), failsafe: w.s.ControlLossPolicy(r, p.epoch) == forestall.Failsafe}
	for _, m := range w.s.Members(r) {
		p.told.members = append(p.told.members, m.Node)
	}
}

// goesOn reports whether all others promise the writer p, as agent/lease has it.
func (w *world) goesOn(p *proc) bool {
	if !p.told.failsafe || p.told.epoch != p.epoch {
		return false
	}
	for _, n := range p.told.members {
		if a := w.agents[n]; a.down || a.withheld >= p.epoch {
			return false
		}
	}
	for _, n := range p.told.members {
		w.agents[n].promised = w.now.Add(w.s.Cluster().LeaseTTL * 21 / 20)
	}
	return true
}

// withholds reports whether an order to withhold promises is still at it.
func (w *world) withholds(a *agent, j job) bool {
	if j.Verb != forestall.VerbWithhold {
		return false
	}
	a.withheld = max(a.withheld, j.Epoch)
	return a.promised.After(w.now) && w.broken != notBinding
}

// confirm is what the leader makes of what writers said.
func (w *world) confirm() {
	for _, r := range w.s.ResourcesOf(shop) {
		known := uint64(0)
		if w.known.epoch == w.group().Epoch {
			known = w.known.index
		}
		if c := w.s.Unconfirmed(r, known); c != nil {
			w.must(c)
		}
	}
}
