package federation

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/bulkmove"
	"github.com/forestall/forestall/server/internal/federation/sites"
)

// stepStays is the state of a local group in an evacuation. Package bulkmove has the others.
const stepStays = "stays"

// EvacuateDatacenter records the request in the federation log, whose leader carries it out.
func (svc service) EvacuateDatacenter(ctx context.Context, r *forestallpb.EvacuateDatacenterRequest) (*forestallpb.EvacuateDatacenterResponse, error) {
	name, actor := r.GetDatacenter(), rpc.CallerOf(ctx).Name
	switch d := svc.record().Datacenter(name); {
	case svc.record().ID == "":
		return nil, errNotFederated
	case d == nil:
		return nil, fmt.Errorf("datacenter %q: %w; see forestall federation status", name, forestall.ErrUnknown)
	case d.Witness:
		return nil, &forestall.FieldError{Field: "datacenter", Value: name, Remedy: "name a datacenter; a witness runs no groups"}
	case strings.TrimSpace(r.GetReason()) == "" && !r.GetValidateOnly() && !r.GetCancel(), len(r.GetReason()) > 512:
		return nil, &forestall.FieldError{Field: "reason", Remedy: "give a reason of up to 512 bytes for the event log"}
	}
	if !r.GetValidateOnly() {
		request, message := &fsm.Evacuation{By: actor, Reason: r.GetReason(), Since: svc.State().Now()}, "started: "+r.GetReason()
		if r.GetCancel() {
			request, message = nil, "ended"
		}
		err := svc.changeLog(ctx, actor, "evacuation of "+name+" "+message, func(record *fsm.Federation) error {
			if d := record.Datacenter(name); d != nil {
				d.Evacuation = request
			}
			return nil
		})
		if err != nil || r.GetCancel() {
			return &forestallpb.EvacuateDatacenterResponse{}, err
		}
	}
	log, err := svc.describe(ctx, svc.leader(), &forestallpb.DescribeLogRequest{Status: true, Evacuate: name})
	out := &forestallpb.EvacuateDatacenterResponse{}
	for _, d := range log.GetStatus().GetDatacenters() {
		if d.GetName() == name {
			out.Steps = d.GetEvacuation()
		}
	}
	out.Steps = append(out.Steps, svc.staying(name)...)
	return out, err
}

// staying returns a step for each local group of a datacenter. Only that datacenter knows them.
func (svc service) staying(datacenter string) (steps []*forestallpb.EvacuationStep) {
	if datacenter != svc.name() {
		return nil
	}
	for g := range svc.local.Raft.State().Groups() {
		steps = append(steps, &forestallpb.EvacuationStep{Group: string(g.Spec.ID), State: stepStays, Detail: "its spec names no other datacenter"})
	}
	return steps
}

// planEvacuation returns a step for each group that uses d, in dependency order.
func (l *logReplica) planEvacuation(d fsm.Datacenter) (steps []*forestallpb.EvacuationStep) {
	log := l.Raft.State()
	var users []forestall.GroupID
	for g := range log.Groups() {
		if slices.ContainsFunc(sites.Used(log, g), func(e forestall.EnvironmentID) bool { return log.DatacenterOf(e) == d.Name }) {
			users = append(users, g.Spec.ID)
		}
	}
	in := l.MoveInput(log)
	for _, step := range bulkmove.Plan(in, bulkmove.JobOf(in, fsm.Move{MoveRequest: d.EvacuationRequest()}), users) {
		steps = append(steps, &forestallpb.EvacuationStep{Group: string(step.Group), State: step.State, Detail: step.Describe()})
	}
	return steps
}
