package facts

import (
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// Package verdict and ConditionOf tell whether a resource works. This file has the narrower questions about its probes, so
// that other packages need the lists of nodes only for their messages.

// ShowsFault reports whether any probe, client or check has found a fault, however brief.
func (o *Observation) ShowsFault() bool {
	return len(o.FailingFrom) > 0 || o.Unreachable || o.Fault != "" || !o.Service.Since.IsZero()
}

// ReachedFromOthers reports whether the probes pass on a node other than own.
func (o *Observation) ReachedFromOthers(own forestall.NodeID) bool {
	return o != nil && slices.ContainsFunc(o.PassingFrom, func(n forestall.NodeID) bool { return n != own })
}

// MissedByOthers reports whether the probes fail on a node other than own, and pass on none.
func (o *Observation) MissedByOthers(own forestall.NodeID) bool {
	return !o.ReachedFromOthers(own) && slices.ContainsFunc(o.FailingFrom, func(n forestall.NodeID) bool { return n != own })
}

// FailsFrom reports whether a probe fails on node n.
func (o *Observation) FailsFrom(n forestall.NodeID) bool { return slices.Contains(o.FailingFrom, n) }

// PassesFrom reports whether the probes pass on node n.
func (o *Observation) PassesFrom(n forestall.NodeID) bool { return slices.Contains(o.PassingFrom, n) }

// FailsAnywhere reports whether a probe fails on any node.
func (o *Observation) FailsAnywhere() bool { return len(o.FailingFrom) > 0 }

// FailsEverywhere reports whether the probes fail on node own, and pass on no other.
func (o *Observation) FailsEverywhere(own forestall.NodeID) bool {
	return o.FailsFrom(own) && len(o.PassingFrom) == 0
}

// MayBeDown reports whether most requests are lost, or the probes fail on at least half of their nodes. It needs no
// confirmation, so it may only order work.
func (o *Observation) MayBeDown() bool {
	return o.Service.Down || len(o.FailingFrom) >= max(1, len(o.PassingFrom))
}
