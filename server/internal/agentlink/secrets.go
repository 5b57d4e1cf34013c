package agentlink

import (
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/reconcile"
)

// Probes reports whether the latest assignment of a connected node has a resource of the group.
func (hub *Hub) Probes(node forestall.NodeID, group forestall.GroupID) bool {
	hub.mu.Lock()
	sess := hub.sessions[node]
	hub.mu.Unlock()
	return sess != nil && slices.ContainsFunc(sess.delivery.latest().Resources, func(r *reconcile.AssignedResource) bool { return r.Resource.Group == group })
}

// latest returns the assignment that was sent last.
func (d *delivery) latest() reconcile.Assignment {
	d.mu.Lock()
	defer d.mu.Unlock()
	if n := len(d.unconfirmed); n > 0 {
		return d.unconfirmed[n-1].Assignment
	}
	return d.applied
}

// MayKeepFiles reports whether a node has set aside files of the group, or has not reported its
// kept files to this leader.
func (hub *Hub) MayKeepFiles(s fsm.State, group forestall.GroupID) bool {
	for n := range s.Nodes() {
		if _, known := hub.Kept.On(n.ID); !known {
			return true
		}
	}
	return len(hub.Kept.SetAside(s, group)) > 0
}

func (hub *Hub) secretsVersion() uint64 {
	if hub.SecretsVersion == nil {
		return 0
	}
	return hub.SecretsVersion()
}
