package fsm

import "github.com/forestall/forestall/api/forestall"

// SetWatcher assigns an endpoint that any node may watch to another node. The endpoint keeps
// its role, health and address.
type SetWatcher struct {
	Resource forestall.ResourceID
	Node     forestall.NodeID
}

func (SetWatcher) command() {}

// AnyNodeWatches reports whether r is an adopted endpoint whose spec names no node. Such an
// endpoint is never fenced through its node.
func AnyNodeWatches(spec forestall.GroupSpec, r forestall.Resource) bool {
	if !spec.Capabilities().Unmanaged || r.Address == "" {
		return false
	}
	m, listed := spec.Member(r)
	return listed && m.Node == ""
}

func (t *tx) setWatcher(c SetWatcher) error {
	r, exists := t.Resource(c.Resource)
	n, known := t.Node(c.Node)
	g, _ := t.Group(r.Group)
	switch {
	case !exists:
		return unknown("resource", c.Resource)
	case !known:
		return unknown("node", c.Node)
	case !AnyNodeWatches(g.Spec, r):
		return refusef("%s is bound to node %s", r.ID, r.Node)
	case r.Node == n.ID:
		return nil
	case !g.Spec.Reaches(n.Environment):
		return refusef("group %s is confined and may not use environment %s", r.Group, n.Environment)
	case t.UsedSlots(n.ID) >= n.Slots:
		return refusef("guard slots: node %s has no free slot; the limit is %d", n.ID, n.Slots)
	}
	former := r.Node
	t.delResource(r)
	r.Node, r.Environment, r.Index = n.ID, n.Environment, t.index
	t.putResource(r)
	t.emitResource(EventResourceMoved, info, r, "%s is now watched by %s instead of %s", r.ID, r.Node, former)
	return nil
}
