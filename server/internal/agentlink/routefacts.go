package agentlink

import (
	"cmp"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/reconcile"
)

// routeFacts remembers what the state holds about the routes that a node reports, so that a routine
// report needs no look-up. The zero value is empty.
type routeFacts struct {
	mark   fsm.Mark
	routes []routeFact // sorted by group
}

type routeFact struct {
	group forestall.GroupID
	gated bool
	// sole is the route's only endpoint, if that is healthy. Its router then needs no advice.
	sole forestall.ResourceID
}

// classify returns the routes that may need scores, locality shares or a list of failed endpoints, and
// the groups whose epochs need checks.
func (f *routeFacts) classify(s fsm.State, routers []forestall.RouterStatus) (advised []forestall.RouterStatus, gated []forestall.GroupID) {
	if mark := s.Mark(); mark != f.mark || len(f.routes) > 2*len(routers) {
		f.mark, f.routes = mark, f.routes[:0]
	}
	for _, st := range routers {
		at, known := slices.BinarySearchFunc(f.routes, st.Group, func(r routeFact, id forestall.GroupID) int { return cmp.Compare(r.group, id) })
		if !known {
			f.routes = slices.Insert(f.routes, at, factOf(s, st.Group))
		}
		if f.routes[at].gated {
			gated = append(gated, st.Group)
		}
		if len(st.Endpoints) != 1 || st.Endpoints[0].Resource != f.routes[at].sole {
			advised = append(advised, st)
		}
	}
	return advised, gated
}

func factOf(s fsm.State, id forestall.GroupID) routeFact {
	g, exists := s.Group(id)
	fact := routeFact{group: id, gated: exists && reconcile.Gated(g.Spec)}
	if len(g.Route.Endpoints) == 1 && (g.Spec.Listen == nil || g.Spec.Listen.Prefer != forestall.PreferNear) {
		if r, _ := s.Resource(g.Route.Endpoints[0].Resource); r.Health == forestall.Healthy && !r.Stopped {
			fact.sole = r.ID
		}
	}
	return fact
}
