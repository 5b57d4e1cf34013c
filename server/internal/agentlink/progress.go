package agentlink

import (
	"maps"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/reconcile"
)

// lastReport holds the parts of an agent's previous report that an operation can wait for. The
// zero value means that there was no report.
type lastReport struct {
	applied   uint64                                 // revision of the applied assignment
	routes    map[forestall.GroupID]uint64           // applied route versions
	open      int                                    // open client connections
	resources map[forestall.ResourceID]resourceState // the node's own resources

	assignment reconcile.Assignment // in effect on the node
	awaited    []forestall.GroupID  // the groups that the last report could let advance
}

// resourceState is the part of an observation that can let an operation advance.
type resourceState struct {
	running, address string
	ready            bool
	replayed         forestall.Position
}

// update stores a report, and reports whether it can let an operation advance: an assignment
// or route was applied, the last client connection closed, or a resource changed in a group
// with an operation. Evidence does not count, because it is scored every second. The leader is
// therefore woken at most once per report, and agents report every second and after each such
// change.
func (l *lastReport) update(s fsm.State, applied uint64, observed []forestall.Observed, routers []forestall.RouterStatus) bool {
	next := lastReport{assignment: l.assignment, awaited: l.awaited, applied: applied, routes: map[forestall.GroupID]uint64{}, open: openConnections(routers), resources: l.resources}
	for _, st := range routers {
		next.routes[st.Group] = st.Version
	}
	if next.resources == nil {
		next.resources = map[forestall.ResourceID]resourceState{}
	}
	changed := applied != l.applied || next.open == 0 && l.open > 0 || !maps.Equal(next.routes, l.routes)
	for _, o := range observed {
		now := resourceState{running: o.Running, address: o.Address, ready: o.Ready}
		if o.Data != nil {
			now.replayed = o.Data.Replayed
		}
		if was, ok := next.resources[o.Resource]; ok && was == now {
			continue
		}
		res, known := s.Resource(o.Resource)
		if !known { // unknown resources are not stored
			continue
		}
		g, _ := s.Group(res.Group)
		changed = changed || awaitsReports(g) && now != next.resources[o.Resource]
		next.resources[o.Resource] = now
	}
	if applied != l.applied {
		maps.DeleteFunc(next.resources, func(id forestall.ResourceID, _ resourceState) bool { _, known := s.Resource(id); return !known })
	}
	*l = next
	return changed
}

// openConnections counts the open client connections of a node's routers.
func openConnections(routers []forestall.RouterStatus) (n int) {
	for _, st := range routers {
		for _, e := range st.Endpoints {
			n += e.Open
		}
	}
	return n
}

// waiting stores a report, and returns the groups whose operation it can let advance.
func (l *lastReport) waiting(s fsm.State, node forestall.NodeID, revision uint64, applied reconcile.Assignment, u evidence.Update) (groups []forestall.GroupID) {
	observed := u.Observed
	for _, c := range u.Heartbeat.Changes {
		if c.Observed != nil {
			observed = append(observed, *c.Observed)
		}
	}
	before := l.assignment
	if l.assignment = applied; !l.update(s, revision, observed, u.Routers) {
		l.awaited = slices.DeleteFunc(l.awaited, func(id forestall.GroupID) bool { return !comparesPositions(s, id) })
		return l.awaited
	}
	for _, r := range s.ResourcesOn(node) {
		groups = append(groups, r.Group)
	}
	for _, st := range u.Routers {
		groups = append(groups, st.Group)
	}
	if before.Common != nil {
		for _, g := range append(differences(before.Groups, applied.Groups), differences(before.Common.Groups, applied.Common.Groups)...) {
			groups = append(groups, g.ID)
		}
	}
	l.awaited = slices.DeleteFunc(groups, func(id forestall.GroupID) bool {
		g, _ := s.Group(id)
		return !awaitsReports(g)
	})
	return l.awaited
}

// comparesPositions reports whether a group's operation waits for newer reports, even of unchanged positions.
func comparesPositions(s fsm.State, id forestall.GroupID) bool {
	g, _ := s.Group(id)
	op, _ := s.Operation(g.Operation)
	return strings.HasPrefix(op.Step, "choose")
}

// awaitsReports reports whether g has an operation, or a new primary whose commits may be blocked
// until it gets its first synchronous standby set.
func awaitsReports(g forestall.Group) bool {
	return g.Operation != "" || g.Sync.Writer != "" && g.Sync.Index == 0 && g.Spec.Capabilities().Sync.Standbys > 0
}
