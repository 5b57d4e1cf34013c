package agentlink

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/operation"
)

// refuseUnsupported fails a provisioning task, and returns true, if the agent would ignore a
// field of spec. Other tasks are always sent, so that an older agent can still fence and promote.
func (hub *Hub) refuseUnsupported(sess *session, t forestall.Task, spec forestall.GroupSpec) bool {
	field := spec.UnsupportedField(sess.features)
	if t.Verb != forestall.VerbProvision || field == "" {
		return false
	}
	hub.evidence.TaskResult(sess.node, forestall.TaskResult{
		ID: t.ID, Done: true, Refused: true,
		Message: fmt.Sprintf("the agent on %s does not support %s; upgrade the agent", sess.node, field),
	})
	hub.evidence.MarkUrgent(t.Group)
	hub.wake()
	return true
}

// KeepsFiles reports whether the agent of a node is connected and honors Task.DiscardData. Older
// agents delete the data of every resource that they remove.
func (hub *Hub) KeepsFiles(node forestall.NodeID) bool {
	hub.mu.Lock()
	defer hub.mu.Unlock()
	sess := hub.sessions[node]
	return sess != nil && sess.features >= uint32(fsm.PositiveProof)
}

// omitUnsupportedProbes removes the resources that an older agent would wrongly report as failed.
func omitUnsupportedProbes(m *forestallpb.Assignment, s fsm.State, features uint32) {
	if features >= forestall.AgentFeatureVersion {
		return
	}
	m.Resources = slices.DeleteFunc(m.Resources, func(r *forestallpb.AssignedResource) bool {
		g, _ := s.Group(forestall.GroupID(r.GetResource().GetGroup()))
		return !r.GetOwn() && !g.Spec.CanBeProbedBy(features)
	})
}

// closeUnsupportedListeners removes the listen address from the routes that an older router
// would misroute. The agent still confirms them and passes them to its integrations.
func closeUnsupportedListeners(m *forestallpb.Assignment, features uint32) {
	if features >= forestall.AgentFeatureVersion {
		return
	}
	m.Routes = slices.Clone(m.Routes) // shared with other nodes
	for i, message := range m.Routes {
		if r := convert.FromRoute(message); !routing.CanServe(features, r.Listen) {
			r.Listen.Address = ""
			m.Routes[i] = convert.Route(r)
		}
	}
}

// reportUnsupportedRoutes sets the error of the routes that an older router does not fully support.
func reportUnsupportedRoutes(routers []forestall.RouterStatus, s fsm.State, features uint32) {
	if features >= forestall.AgentFeatureVersion {
		return
	}
	for i, st := range routers {
		g, _ := s.Group(st.Group)
		if field := g.Spec.Listen.UnsupportedField(features); field != "" {
			routers[i].Error = fmt.Sprintf("the agent does not support %s; upgrade the agent", field)
		}
	}
}

// CheckRouting returns an error if spec adds a listen setting that would interrupt the group on
// a connected older agent.
func (hub *Hub) CheckRouting(s fsm.State, spec forestall.GroupSpec) error {
	if spec.Listen.UnsupportedField(0) == "" {
		return nil
	}
	old, _ := s.Group(spec.ID)
	hub.mu.Lock()
	defer hub.mu.Unlock()
	for n := range operation.Routers(s, spec) {
		sess := hub.sessions[n.ID]
		if sess == nil {
			continue
		}
		field := spec.Listen.UnsupportedField(sess.features)
		if field != "" && (!old.Spec.RoutedBy(n) || field != old.Spec.Listen.UnsupportedField(sess.features)) {
			return fmt.Errorf("%w: the agent on %s does not support %s; upgrade the agent, or list other nodes in listen.nodes", forestall.ErrRefused, n.ID, field)
		}
	}
	for _, r := range s.ResourcesOf(spec.ID) {
		if sess := hub.sessions[r.Node]; sess != nil && !spec.CanBeProbedBy(sess.features) && old.Spec.CanBeProbedBy(sess.features) {
			return fmt.Errorf("%w: the agent on %s, which runs %s, does not support %s; upgrade the agent", forestall.ErrRefused, r.Node, r.ID, spec.UnsupportedField(sess.features))
		}
	}
	return nil
}
