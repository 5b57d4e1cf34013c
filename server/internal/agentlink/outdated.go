package agentlink

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/fsm"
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
