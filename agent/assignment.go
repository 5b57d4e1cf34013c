package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/file/durable"
)

// Assigned is a resource that this node hosts or probes.
type Assigned struct {
	Resource forestall.Resource
	Spec     forestall.GroupSpec
	Own      bool // true if the resource runs on this node; otherwise it is only probed

	declared *forestall.GroupSpec // Spec before this node restricted it, or nil
	encoded  []byte               // the spec as received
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
	// Servers lists the addresses of all servers at the time of the assignment.
	Servers []string

	message *forestallpb.Assignment // that it was read from; nil: there is none yet
}

// has reports whether node, with that key, has a resource of group.
func (a *Assignment) has(group forestall.GroupID, node forestall.NodeID, key string) bool {
	return slices.ContainsFunc(a.Members[group], func(m lease.Member) bool { return m.Node == node && (m.Key == "" || m.Key == key) })
}

// leases are the epochs that the routes lead to, of groups with a single writer.
func (a *Assignment) leases() map[forestall.GroupID]uint64 {
	epochs := map[forestall.GroupID]uint64{}
	for _, r := range a.Routes {
		if a.Leased[r.Group] {
			epochs[r.Group] = r.Epoch
		}
	}
	return epochs
}

// holds reports whether a route of a group with a single writer leads nowhere now.
func (a *Assignment) holds() bool {
	return slices.ContainsFunc(a.Routes, func(r forestall.Route) bool {
		return a.Leased[r.Group] && !slices.ContainsFunc(r.Endpoints, func(e forestall.Endpoint) bool { return e.Weight > 0 })
	})
}

// readAssignment turns the message into the value; an order that cannot be
// read whole is not carried out in part.
func readAssignment(m *forestallpb.Assignment) (*Assignment, error) { return decodeAssignment(m, nil) }

// differs reports whether a group's resources or route may have changed since last. A
// delta leaves the messages of the other groups in place.
func (a *Assignment) differs(last *Assignment, group forestall.GroupID) bool {
	return slices.ContainsFunc(a.message.GetResources(), func(r *forestallpb.AssignedResource) bool {
		return r.GetResource().GetGroup() == string(group) && !slices.Contains(last.message.GetResources(), r)
	})
}

// next is like readAssignment, but reuses the specs that have not changed.
func (a *Assignment) next(m *forestallpb.Assignment) (*Assignment, error) {
	decoded := map[string]*forestall.GroupSpec{}
	for i, r := range a.message.GetResources() {
		decoded[string(r.GetSpec())] = &a.Resources[i].Spec
	}
	return decodeAssignment(m, decoded)
}

func decodeAssignment(m *forestallpb.Assignment, decoded map[string]*forestall.GroupSpec) (*Assignment, error) {
	a := &Assignment{message: m, Revision: m.GetRevision(), EvidenceTTL: m.GetEvidenceTtl().AsDuration(), Servers: m.GetServers(), Leased: map[forestall.GroupID]bool{}, Adaptive: map[forestall.GroupID]bool{}, Members: map[forestall.GroupID][]lease.Member{}}
	for _, m := range m.GetMembers() {
		g := forestall.GroupID(m.GetGroup())
		a.Members[g] = append(a.Members[g], member(m))
	}
	for _, g := range m.GetLeased() {
		a.Leased[forestall.GroupID(g)] = true
	}
	for _, g := range m.GetAdaptive() {
		a.Adaptive[forestall.GroupID(g)] = true
	}
	for _, r := range m.GetResources() {
		one := Assigned{Resource: convert.FromResource(r.GetResource()), Own: r.GetOwn(), encoded: r.GetSpec()}
		if spec := decoded[string(r.GetSpec())]; spec != nil {
			one.Spec = *spec
		} else if err := json.Unmarshal(r.GetSpec(), &one.Spec); err != nil {
			return nil, fmt.Errorf("assignment %d: spec of %s: %w", a.Revision, one.Resource.ID, err)
		}
		if err := forestall.CheckName("resource", string(one.Resource.ID)); err != nil { // it becomes a directory's name
			return nil, fmt.Errorf("assignment %d: %w", a.Revision, err)
		}
		one.Spec = one.Spec.WithDefaults()
		a.Resources = append(a.Resources, one)
	}
	for _, r := range m.GetRoutes() {
		a.Routes = append(a.Routes, convert.FromRoute(r))
	}
	return a, nil
}

// keeping is m with what last had of the groups that servers leave as they are: they
// took up an older state, and do not know better (docs/adr/0150).
func keeping(m, last *forestallpb.Assignment) *forestallpb.Assignment {
	if len(m.GetKeep()) == 0 {
		return m
	}
	return merged(m, last, func(group string) bool { return slices.Contains(m.GetKeep(), group) })
}

// expanded returns the whole assignment that m describes. If m is a delta, last must be
// the previous whole assignment of the same stream.
func expanded(m, last *forestallpb.Assignment) *forestallpb.Assignment {
	if len(m.GetChangedGroups()) == 0 {
		return m
	}
	whole := merged(m, last, func(group string) bool { return !slices.Contains(m.GetChangedGroups(), group) })
	whole.ChangedGroups = nil
	return whole
}

// merged returns a copy of m with the entries of last whose group is kept.
func merged(m, last *forestallpb.Assignment, kept func(group string) bool) *forestallpb.Assignment {
	m = proto.CloneOf(m)
	for _, r := range last.GetResources() {
		if kept(r.GetResource().GetGroup()) {
			m.Resources = append(m.Resources, r)
		}
	}
	for _, r := range last.GetRoutes() {
		if kept(r.GetGroup()) {
			m.Routes = append(m.Routes, r)
		}
	}
	for _, g := range last.GetLeased() {
		if kept(g) {
			m.Leased = append(m.Leased, g)
		}
	}
	for _, g := range last.GetAdaptive() {
		if kept(g) {
			m.Adaptive = append(m.Adaptive, g)
		}
	}
	for _, x := range last.GetMembers() {
		if kept(x.GetGroup()) {
			m.Members = append(m.Members, x)
		}
	}
	return m
}

// holdings is what this node has, for servers that took up an older state; complete
// unless the guardian does not say who writes.
func (a *Agent) holdings(ctx context.Context) (out []*forestallpb.Holding, complete bool) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	leases, err := a.epochs.guardian.Leases(ctx)
	for _, r := range a.current.Load().message.GetResources() {
		if !r.GetOwn() {
			continue
		}
		h := &forestallpb.Holding{Resource: r.GetResource(), Spec: r.GetSpec()}
		if l := leases[forestall.GroupID(r.GetResource().GetGroup())]; string(l.Resource) == r.GetResource().GetId() {
			h.Writes = l.Epoch
		}
		out = append(out, h)
	}
	return out, err == nil
}

func member(m *forestallpb.Member) lease.Member {
	return lease.Member{Node: forestall.NodeID(m.GetNode()), Peer: m.GetPeer(), Key: m.GetKey()}
}

const assignmentFile = "assignment"

// loadAssignment reads what was kept; an empty one where nothing was, or where
// it is damaged (the error then says so, and the next one will come).
func (h home) loadAssignment() (*Assignment, error) {
	data, err := os.ReadFile(h.Path(assignmentFile))
	if errors.Is(err, fs.ErrNotExist) {
		return &Assignment{}, nil
	}
	var m forestallpb.Assignment
	if err == nil {
		data, err = durable.Unseal(data)
	}
	if err == nil {
		err = proto.Unmarshal(data, &m)
	}
	if err != nil {
		return &Assignment{}, fmt.Errorf("read the last assignment, %s: %w", h.Path(assignmentFile), err)
	}
	a, err := readAssignment(&m)
	if err != nil {
		return &Assignment{}, fmt.Errorf("read the last assignment, %s: %w", h.Path(assignmentFile), err)
	}
	return a, nil
}

// keepAssignment puts m on disk.
func (h home) keepAssignment(m *forestallpb.Assignment) error {
	data, err := proto.Marshal(m)
	if err != nil {
		return fmt.Errorf("save the assignment: %w", err)
	}
	return durable.WriteFile(h.Path(assignmentFile), durable.Seal(data), 0o600)
}
