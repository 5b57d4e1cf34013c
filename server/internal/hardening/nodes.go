package hardening

import (
	"context"
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/spec/discovered"
	"github.com/forestall/forestall/internal/spec/specref"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/federation/sites"
)

// specsPerQuery keeps a query below the agents' message size limit.
const specsPerQuery = 50

// reviewNodes makes each node enforce the safe defaults of its allow lists, if no group needs the former ones.
func (r *round) reviewNodes(ctx context.Context) {
	var nodes []forestall.Node
	for n := range r.state.Nodes() {
		if id, done := r.enforcing[n.ID]; !done || id != n.InstanceID {
			nodes = append(nodes, n)
			r.postpone(nodeSubject(n))
		}
	}
	for _, h := range r.ask(ctx, nodes, discovered.Query{Review: &discovered.Review{}}) {
		obstacle, reviewed := "", true
		if h.Reviewed.FormerDefaults {
			obstacle, reviewed = r.enforceOn(ctx, h.Node)
		}
		switch {
		case obstacle != "":
			r.next.Dependents[nodeSubject(h.Node)] = fmt.Sprintf("specs can get root or Forestall's keys on node %s, until this no longer depends on that: %s",
				h.Node.ID, obstacle)
		case reviewed:
			delete(r.next.Dependents, nodeSubject(h.Node))
			r.enforcing[h.Node.ID] = h.Node.InstanceID
		}
	}
}

// enforceOn returns what depends on a node's former defaults, or else ends them. reviewed is false if the agent stopped responding.
func (r *round) enforceOn(ctx context.Context, n forestall.Node) (obstacle string, reviewed bool) {
	hosted, watched := specsOn(r.state, n)
	shared := n
	shared.Environment = sites.Qualified(r.state.DatacenterName(), n.Environment)
	if _, isShared := r.CrossSite().Node(n.ID); isShared {
		moreHosted, moreWatched := specsOn(r.CrossSite(), shared)
		hosted, watched = append(hosted, moreHosted...), append(watched, moreWatched...)
	} else if r.state.Federation().ID != "" && !r.CrossSite().Federation().Log { // its cross-site groups are unknown
		return "", false
	}
	var reviews []discovered.Review
	for specs := range slices.Chunk(hosted, specsPerQuery) {
		reviews = append(reviews, discovered.Review{Hosted: specs})
	}
	for specs := range slices.Chunk(watched, specsPerQuery) {
		reviews = append(reviews, discovered.Review{Watched: specs})
	}
	for _, review := range append(reviews, discovered.Review{Enforce: true}) {
		answers := r.ask(ctx, []forestall.Node{n}, discovered.Query{Review: &review})
		if len(answers) == 0 {
			return "", false
		}
		if obstacle := answers[0].Reviewed.Obstacle; obstacle != "" {
			return obstacle, true
		}
	}
	return "", true
}

// specsOn returns the specs that a node may run, including the revisions that it runs now, and those that it may probe or route.
func specsOn(s fsm.State, n forestall.Node) (hosted, watched []forestall.GroupSpec) {
	for g := range s.Groups() {
		hosts := discovered.MayHost(g.Spec, n) || slices.ContainsFunc(g.Spec.Members(), func(m forestall.ListedMember) bool { return m.Node == n.ID })
		for _, resource := range s.ResourcesOf(g.Spec.ID) {
			if hosts = hosts || resource.Node == n.ID; resource.Node == n.ID && resource.Revision != g.Revisions.Latest {
				hosted = append(hosted, g.SpecFor(resource))
			}
		}
		if hosts {
			hosted = append(hosted, g.Spec)
		} else if g.Spec.Reaches(n.Environment) {
			watched = append(watched, specref.ForProbing(g.Spec))
		}
	}
	return hosted, watched
}
