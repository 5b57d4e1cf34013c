// Package keptfiles lists the files that no active instance uses, and that may have no other copy
// (docs/adr/0351). The agents' disks hold the record, so it survives a restore of the cluster state.
package keptfiles

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"sync"
	"time"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

// Store holds the latest report of each node. The zero value is ready, and safe for concurrent use.
// Callers must not modify the messages that it returns.
type Store struct {
	mu    sync.Mutex
	dirs  map[forestall.NodeID]string                   // of every node that has reported
	files map[forestall.NodeID][]*forestallpb.KeptFiles // only of nodes that have some
}

// Put replaces the report of a node, and takes ownership of r.
func (s *Store) Put(node forestall.NodeID, r *forestallpb.KeptReport) {
	for _, f := range r.GetFiles() {
		f.Node, f.Command = string(node), fmt.Sprintf("forestall node discard-files %s %s", node, f.GetId())
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dirs == nil {
		s.dirs, s.files = map[forestall.NodeID]string{}, map[forestall.NodeID][]*forestallpb.KeptFiles{}
	}
	if s.dirs[node], s.files[node] = r.GetResourceDir(), r.GetFiles(); len(r.GetFiles()) == 0 {
		delete(s.files, node)
	}
}

// Reset forgets all reports.
func (s *Store) Reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dirs, s.files = nil, nil
}

// On returns the files that a node has set aside. known is false if it has not reported them to this leader.
func (s *Store) On(node forestall.NodeID) (_ []*forestallpb.KeptFiles, known bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, known = s.dirs[node]
	return s.files[node], known
}

// SetAside returns the files that the cluster's nodes have set aside for a group, or for any if group is "".
func (s *Store) SetAside(state fsm.State, group forestall.GroupID) (all []*forestallpb.KeptFiles) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for node, files := range s.files {
		for _, f := range files {
			if group != "" && f.GetGroup() != string(group) {
				continue
			}
			if _, exists := state.Node(node); exists {
				all = append(all, f)
			}
		}
	}
	slices.SortFunc(all, func(a, b *forestallpb.KeptFiles) int { return cmp.Compare(a.GetId(), b.GetId()) })
	return all
}

// InPlace returns the files of a resource that still exists, if the active instances lack them, or nil.
// A database reports none until it is removed, because it normally rejoins.
func (s *Store) InPlace(state fsm.State, m forestall.Resource, reports facts.Reports, now time.Time) *forestallpb.KeptFiles {
	served := m.Phase == forestall.Quarantine || m.Phase == forestall.Steady && m.Traffic == forestall.HasServed
	if m.IsActive() || !served && m.Phase != forestall.Retiring {
		return nil
	}
	g, _ := state.Group(m.Group)
	seen, reported := reports(m.ID)
	f := &forestallpb.KeptFiles{
		Node: string(m.Node), Group: string(m.Group), Resource: string(m.ID), Since: convert.Time(m.PhaseSince),
		Reason: "the active instances do not have them", Command: fmt.Sprintf("forestall group standby remove %s %s", m.Group, m.ID),
	}
	switch {
	case g.Spec.Capabilities().FixedMembers, facts.WithoutFiles(&g.Spec, seen.DataEmpty), facts.MayDelete(state, m, reports, now):
		return nil
	case !reported && g.Spec.Process != nil && !g.Spec.Process.Names("${data}"): // nothing suggests that it has files
		return nil
	case m.Phase == forestall.Retiring && m.Claim == "" && now.Sub(m.PhaseSince) > g.Spec.WithDefaults().Policy.DrainTimeout.D():
		f.Reason, f.Command = "the agent has not set them aside yet; check that it is connected and upgraded", ""
	case !fsm.FreshStart(g.Spec), !slices.ContainsFunc(state.ResourcesOf(m.Group), forestall.Resource.IsActive):
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if f.Path = path.Join(cmp.Or(s.dirs[m.Node], "DATA_DIR/resources"), string(m.ID), "data"); g.Spec.Capabilities().Migration != nil {
		f.Path = "the disks of domain " + string(m.ID)
	}
	return f
}

// Warning returns a warning if a replacement of the group's instances would lack their files, or "".
func Warning(spec forestall.GroupSpec, members []forestall.Resource, reports facts.Reports) string {
	if !fsm.FreshStart(spec) {
		return ""
	}
	hasFiles := func(m forestall.Resource) bool {
		seen, _ := reports(m.ID)
		return m.IsActive() && seen.Running == "yes" && !seen.DataEmpty
	}
	if facts.WithoutFiles(&spec, spec.Process != nil && !spec.Process.Names("${data}") && !slices.ContainsFunc(members, hasFiles)) {
		return ""
	}
	return "the files of an instance are not copied, so a replacement starts without them, and they are kept on the former host; set scratch_data: true if they may be deleted"
}
