// Package assignment decodes, merges and stores the assignment: the resources and routes that
// the leader gives to a node.
//
// An agent talks only to the servers of its own datacenter. Their assignment lists the
// cross-site groups under keep, and they relay a second assignment from the federation log
// that fills these groups in (docs/adr/0309).
package assignment

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/agent/internal/datadir"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/drivers"
)

// Assigned is a resource that this node hosts or probes.
type Assigned struct {
	Resource forestall.Resource
	Spec     forestall.GroupSpec
	Own      bool // true if the resource runs on this node; otherwise it is only probed
	// RestartWithoutServers lets the agent restart the resource while no leader responds.
	RestartWithoutServers bool
	maintenance           bool // turned on by an operator
	// Copies is drivers.Ref.Copies.
	Copies []forestall.ResourceID

	declared *forestall.GroupSpec // Spec before this node restricted it, or nil
	encoded  []byte               // the spec as received
}

// EncodedSpec returns the spec as it was received, for cheap comparisons.
func (as Assigned) EncodedSpec() []byte { return as.encoded }

// Restricted returns as with spec in place of the spec that the leader sent.
func (as Assigned) Restricted(spec forestall.GroupSpec) Assigned {
	declared := as.Spec
	as.Spec, as.declared = spec, &declared
	return as
}

// Declared undoes Restricted.
func (as Assigned) Declared() Assigned {
	if as.declared != nil {
		as.Spec = *as.declared
	}
	return as
}

// Ref identifies the resource to its driver. host is the node's address.
func (as Assigned) Ref(dir datadir.Dir, host string) drivers.Ref {
	return drivers.Ref{
		Group: as.Resource.Group, Resource: as.Resource.ID, Epoch: as.Resource.Epoch, Spec: as.Spec,
		Dir: dir.Resource(as.Resource.ID), Host: host, Tier: as.Resource.Tier,
	}
}

// InMaintenance reports whether a maintenance window of the spec is open, or an operator has turned
// on maintenance for a database's primary.
func (as Assigned) InMaintenance() bool {
	return as.maintenance || slices.ContainsFunc(as.Spec.Policy.Maintenance, func(w forestall.Window) bool {
		_, _, open := w.Open(time.Now())
		return open
	})
}

// Assignment lists everything that this node monitors and routes. It replaces the
// previous assignment and is stored on disk for use while the servers are down. It
// must not be modified.
type Assignment struct {
	Revision    uint64
	Resources   []Assigned
	Routes      []forestall.Route
	EvidenceTTL time.Duration
	// Leased is the set of routed single-writer groups, whose responses need an epoch
	// check.
	Leased map[forestall.GroupID]bool
	// Adaptive is the set of routed groups that use adaptive load balancing.
	Adaptive map[forestall.GroupID]bool
	// Members lists the nodes of each single-writer group, for use while the servers are
	// unreachable.
	Members map[forestall.GroupID][]lease.Member
	// Copies lists the resources of each database that directs readers to its standbys.
	Copies map[forestall.GroupID][]Copy
	// Kept has the resources of the groups for which IsKept is true, and whether each is cross-site.
	Kept map[forestall.ResourceID]bool
	// Servers lists the addresses of all servers at the time of the assignment.
	Servers []string

	message *forestallpb.Assignment // the source of the fields above; nil before the first assignment
}

// Message returns the message that a was decoded from, or nil before the first assignment.
func (a *Assignment) Message() *forestallpb.Assignment { return a.message }

// TTL returns how long evidence is valid.
func (a *Assignment) TTL() time.Duration {
	if a.EvidenceTTL > 0 {
		return a.EvidenceTTL
	}
	return 5 * time.Second
}

// Own returns the resources that run on this node.
func (a *Assignment) Own() []Assigned {
	return slices.DeleteFunc(slices.Clone(a.Resources), func(as Assigned) bool { return !as.Own })
}

// IsCrossSite reports whether the federation log manages group.
func (a *Assignment) IsCrossSite(group forestall.GroupID) bool {
	return slices.Contains(a.message.GetCrossSite(), string(group))
}

// HasMember reports whether node, identified by its certificate key, is a member of group.
func (a *Assignment) HasMember(group forestall.GroupID, node forestall.NodeID, key string) bool {
	return slices.ContainsFunc(a.Members[group], func(m lease.Member) bool { return m.Node == node && (m.Key == "" || m.Key == key) })
}

// LeasedEpochs returns the route's epoch for each routed single-writer group.
func (a *Assignment) LeasedEpochs() map[forestall.GroupID]uint64 {
	epochs := map[forestall.GroupID]uint64{}
	for _, r := range a.Routes {
		if a.Leased[r.Group] {
			epochs[r.Group] = r.Epoch
		}
	}
	return epochs
}

// HoldingSessions returns the single-writer groups in use whose route has no endpoint with a
// positive weight, as during a switchover.
func (a *Assignment) HoldingSessions(inUse func(forestall.GroupID) bool) map[forestall.GroupID]bool {
	groups := map[forestall.GroupID]bool{}
	for i := range a.Routes {
		r := &a.Routes[i]
		if a.Leased[r.Group] && !slices.ContainsFunc(r.Endpoints, func(e forestall.Endpoint) bool { return e.Weight > 0 }) && inUse(r.Group) {
			groups[r.Group] = true
		}
	}
	return groups
}

// Balances reports whether the route of group has several endpoints to choose from.
func (a *Assignment) Balances(group forestall.GroupID) bool {
	return !a.Leased[group] && slices.ContainsFunc(a.Routes, func(r forestall.Route) bool { return r.Group == group && len(r.Endpoints) > 1 })
}

// IsKept reports whether group is cross-site or in recovery, so that the leader does not assign it.
func (a *Assignment) IsKept(group forestall.GroupID) bool {
	return slices.Contains(a.message.GetKeep(), string(group))
}

// Decode converts m. It rejects the whole message if any part is invalid.
func Decode(m *forestallpb.Assignment) (*Assignment, error) { return decode(m, nil) }

// GroupChanged reports whether a group's resources or route may have changed since last. A
// delta leaves the messages of the other groups in place.
func (a *Assignment) GroupChanged(last *Assignment, group forestall.GroupID) bool {
	return slices.ContainsFunc(a.message.GetResources(), func(r *forestallpb.AssignedResource) bool {
		return r.GetResource().GetGroup() == string(group) && !slices.Contains(last.message.GetResources(), r)
	})
}

// Next is like Decode, but reuses the specs of a that have not changed.
func (a *Assignment) Next(m *forestallpb.Assignment) (*Assignment, error) {
	decoded := map[string]*forestall.GroupSpec{}
	for i, r := range a.message.GetResources() {
		decoded[string(r.GetSpec())] = &a.Resources[i].Spec
	}
	return decode(m, decoded)
}

func decode(m *forestallpb.Assignment, decoded map[string]*forestall.GroupSpec) (*Assignment, error) {
	a := &Assignment{
		message: m, Revision: m.GetRevision(), EvidenceTTL: m.GetEvidenceTtl().AsDuration(), Servers: m.GetServers(),
		Leased: map[forestall.GroupID]bool{}, Adaptive: map[forestall.GroupID]bool{}, Members: map[forestall.GroupID][]lease.Member{},
		Copies: decodeCopies(m.GetMembers()), Kept: map[forestall.ResourceID]bool{},
		Resources: slices.Grow([]Assigned(nil), len(m.GetResources())), Routes: slices.Grow([]forestall.Route(nil), len(m.GetRoutes())),
	}
	for _, m := range m.GetMembers() {
		g := forestall.GroupID(m.GetGroup())
		a.Members[g] = append(a.Members[g], DecodeMember(m))
	}
	for _, g := range m.GetLeased() {
		a.Leased[forestall.GroupID(g)] = true
	}
	for _, g := range m.GetAdaptive() {
		a.Adaptive[forestall.GroupID(g)] = true
	}
	for _, r := range m.GetResources() {
		one := Assigned{Resource: convert.FromResource(r.GetResource()), Own: r.GetOwn(), RestartWithoutServers: r.GetRestartWithoutServers(), encoded: r.GetSpec()}
		one.maintenance = r.GetInMaintenance()
		for _, id := range r.GetCopies() {
			one.Copies = append(one.Copies, forestall.ResourceID(id))
		}
		if spec := decoded[string(r.GetSpec())]; spec != nil {
			one.Spec = *spec
		} else if err := json.Unmarshal(r.GetSpec(), &one.Spec); err != nil {
			return nil, fmt.Errorf("assignment %d: spec of %s: %w", a.Revision, one.Resource.ID, err)
		}
		if err := forestall.CheckName("resource", string(one.Resource.ID)); err != nil { // the ID is used as a directory name
			return nil, fmt.Errorf("assignment %d: %w", a.Revision, err)
		}
		one.Spec = one.Spec.WithDefaults()
		a.Resources = append(a.Resources, one)
		if a.IsKept(one.Resource.Group) {
			a.Kept[one.Resource.ID] = a.IsCrossSite(one.Resource.Group)
		}
	}
	for _, r := range m.GetRoutes() {
		a.Routes = append(a.Routes, convert.FromRoute(r))
	}
	return a, nil
}

// DecodeMember converts a member of a single-writer group.
func DecodeMember(m *forestallpb.Member) lease.Member {
	return lease.Member{Node: forestall.NodeID(m.GetNode()), Peer: m.GetPeer(), Key: m.GetKey()}
}

// CrossSiteEnvironment returns r's environment if its group is cross-site, and otherwise "".
func (a *Assignment) CrossSiteEnvironment(r forestall.Resource) forestall.EnvironmentID {
	if a.IsCrossSite(r.Group) {
		return r.Environment
	}
	return ""
}
