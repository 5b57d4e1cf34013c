package scheduler

import (
	"cmp"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
)

// This file gives the snapshot to package facts, and names the conditions that rules often test.

// copyOf returns m with its condition. m may be nil.
func (k *situation) copyOf(m *Member) facts.Copy {
	if m == nil {
		return facts.Copy{}
	}
	return facts.CopyOf(&m.Resource, k.can.HoldsData, m.Seen, k.in.Now)
}

// condition returns the condition of m, which may be nil.
func (k *situation) condition(m *Member) facts.Condition { return k.copyOf(m).Condition }

// observed reports whether m has a fresh report from its agent or from a probe.
func (k *situation) observed(m *Member) bool { return k.condition(m).Observed }

// running reports whether the agent of m has just reported that its processes run.
func (k *situation) running(m *Member) bool { return k.condition(m).Runs() }

// exited reports whether the agent of m has just reported that all its processes have exited.
func (k *situation) exited(m *Member) bool { return k.condition(m).Process == facts.Exited }

// lossIfPromoted returns which acknowledged writes a promotion of m would lose.
func (k *situation) lossIfPromoted(m *Member) facts.Loss {
	p := facts.Promotion{
		Can: &k.can, MultiWriter: k.multiWriter(), External: k.followsExternal(),
		Candidate: k.copyOf(m), Primary: k.copyOf(k.source), Held: k.in.Status.Held, Members: make([]facts.Copy, len(k.in.Members)),
	}
	for i := range k.in.Members {
		p.Members[i] = k.copyOf(&k.in.Members[i])
	}
	if op := k.interrupted(); op != nil {
		p.Move = &facts.Move{Source: op.Source, Destination: op.Destination, CleanStop: op.CleanStop}
	}
	return facts.LossOf(p)
}

// fencing returns how the writer m can be fenced. If grants is nil, its peer lease grants are assumed
// to end with its lease.
func (k *situation) fencing(m *Member, grants *Grants) facts.Fencing {
	node := k.node(m)
	w := facts.Writer{Copy: k.copyOf(m), Spec: &k.in.Spec, Can: &k.can, Connected: node.Connected, Device: node.Fence}
	if m.Seen != nil {
		w.Unfenceable = m.Seen.Unfenceable
	}
	if a := k.in.Asked; a != nil && a.PoweredOff == m.Node {
		w.ConfirmedOff = cmp.Or(a.By, "an operator")
	}
	w.OnGrants = grants != nil && !slices.ContainsFunc(k.in.Members, func(other Member) bool {
		return slices.Contains(grants.From, other.ID) && k.node(&other).Connected
	})
	return facts.FencingOf(w)
}

// takeover returns whether the destination of p can take over.
func (k *situation) takeover(p proposal) facts.Takeover {
	if p.dest == nil {
		none := facts.Finding{Why: "there is no standby"}
		return facts.Takeover{Eligible: none, Ready: none, Host: none}
	}
	n := k.node(p.dest)
	d := facts.Destination{
		Copy: k.copyOf(p.dest), Seen: p.dest.Seen, Spec: &k.in.Spec, Can: &k.can, Kind: p.kind, Source: k.copyOf(p.source), Now: k.in.Now,
		Host: facts.Host{Alive: n.Alive, Connected: n.Connected, ShuttingDown: n.shuttingDown(), Used: n.Used, Slots: n.Slots},
	}
	if op := k.in.Status.Operation; op != nil && k.yieldsTo(op, p) {
		d.Operation = op.ID
	}
	return facts.TakeoverBy(d)
}

func (k *situation) multiWriter() bool { return k.in.Spec.WriterPolicy == forestall.Multi }

// manual reports whether p is a failover that an operator requested.
func (k *situation) manual(p proposal) bool { return k.in.Asked != nil && p.kind == forestall.Failover }

// returning returns the unready and failed standbys that are expected to recover.
func (k *situation) returning() []*Member {
	return slices.DeleteFunc(slices.Concat(k.unready, k.failedStandbys), func(m *Member) bool { return !k.recovering(m) })
}

// unchangedFor returns how long m has had its health and phase.
func (k *situation) unchangedFor(m *Member) time.Duration {
	return k.in.Now.Sub(later(m.HealthSince, m.PhaseSince))
}

// cutOff reports whether the host of m is not reporting, or no other node reaches m.
func (k *situation) cutOff(m *Member) bool {
	is := k.condition(m)
	return !k.node(m).Connected || is.Silent || is.Reach == facts.Isolated
}

// member returns the group's resource with the given ID, or nil.
func (k *situation) member(id forestall.ResourceID) *Member {
	if i := slices.IndexFunc(k.in.Members, func(m Member) bool { return m.ID == id }); i >= 0 {
		return &k.in.Members[i]
	}
	return nil
}
