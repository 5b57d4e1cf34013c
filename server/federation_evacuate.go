package server

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/sites"
)

// The states of an evacuation step.
const (
	stepPending = "pending"
	stepMoving  = "moving"
	stepMoved   = "moved"
	stepBlocked = "blocked"
	stepStays   = "stays"
)

// evacuationCancelled is the reason for rolling back the move of a cancelled evacuation.
// That rollback may end after the next evacuation has started, and must not block it.
const evacuationCancelled = "the evacuation was cancelled"

// EvacuateDatacenter records the request in the federation log, whose leader carries it out.
func (a federationAPI) EvacuateDatacenter(ctx context.Context, r *forestallpb.EvacuateDatacenterRequest) (*forestallpb.EvacuateDatacenterResponse, error) {
	name, actor := r.GetDatacenter(), rpc.CallerOf(ctx).Name
	switch d := a.record().Datacenter(name); {
	case a.record().ID == "":
		return nil, errNotFederated
	case d == nil:
		return nil, fmt.Errorf("datacenter %q: %w; see forestall datacenter list", name, forestall.ErrUnknown)
	case d.Witness:
		return nil, &forestall.FieldError{Field: "datacenter", Value: name, Remedy: "name a datacenter; a witness runs no groups"}
	case strings.TrimSpace(r.GetReason()) == "" && !r.GetValidateOnly() && !r.GetCancel(), len(r.GetReason()) > 512:
		return nil, &forestall.FieldError{Field: "reason", Remedy: "give a reason of up to 512 bytes for the event log"}
	}
	if !r.GetValidateOnly() {
		request, message := &fsm.Evacuation{By: actor, Reason: r.GetReason(), Since: a.state().Now()}, "started: "+r.GetReason()
		if r.GetCancel() {
			request, message = nil, "ended"
		}
		err := a.changeLog(ctx, actor, evacuationOf(name)+message, func(record *fsm.Federation) error {
			if d := record.Datacenter(name); d != nil {
				d.Evacuation = request
			}
			return nil
		})
		if err != nil || r.GetCancel() {
			return &forestallpb.EvacuateDatacenterResponse{}, err
		}
	}
	log, err := a.describe(ctx, a.leader(), &forestallpb.DescribeLogRequest{Status: true, Evacuate: name})
	out := &forestallpb.EvacuateDatacenterResponse{}
	for _, d := range log.GetStatus().GetDatacenters() {
		if d.GetName() == name {
			out.Steps = d.GetEvacuation()
		}
	}
	for g := range a.local.node.State().Groups() {
		if name == a.name {
			out.Steps = append(out.Steps, &forestallpb.EvacuationStep{Group: string(g.Spec.ID), State: stepStays, Detail: "its spec names no other datacenter"})
		}
	}
	return out, err
}

// evacuationOf is the prefix of the reason of each operation that evacuates a datacenter.
func evacuationOf(datacenter string) string { return "evacuation of " + datacenter + " " }

func evacuates(op forestall.Operation, datacenter string) bool {
	return strings.Contains(op.Reason, evacuationOf(datacenter)+"(")
}

// evacuate runs on the leader of the federation log. It starts the next operation of each
// evacuation, and rolls back that of a cancelled one. It keeps no state of its own.
func (s *Server) evacuate(ctx context.Context) {
	for pause(ctx, time.Second) {
		for _, d := range s.node.State().Federation().Datacenters {
			var err error
			if e := d.Evacuation; e == nil {
				for _, op := range s.node.State().RunningOperations() {
					if evacuates(op, d.Name) && op.State == forestall.Running && !op.NoReturn {
						_, err = backend{s}.CancelOperation(ctx, rpc.Write{Caller: rpc.Caller{Name: op.RequestedBy}, Reason: evacuationCancelled}, op.ID)
					}
				}
			} else if _, next := s.planEvacuation(ctx, d); next != nil {
				_, _, err = backend{s}.StartOperation(ctx, rpc.Write{Caller: rpc.Caller{Name: e.By}, Reason: evacuationOf(d.Name) + "(" + e.Reason + ")"}, *next)
			}
			if err != nil && ctx.Err() == nil {
				s.log.Warn("the evacuation did not advance", "peer", d.Name, "err", err)
			}
		}
	}
}

// planEvacuation returns a step for each group that uses d, in dependency order, and the
// operation to start now, if any. Groups move one at a time.
func (s *Server) planEvacuation(ctx context.Context, d fsm.Datacenter) (steps []*forestallpb.EvacuationStep, next *rpc.Ask) {
	log := s.node.State()
	states := map[forestall.GroupID]string{}
	for first := range log.Groups() {
		for _, id := range log.UnitOf(first.Spec.ID) {
			g, _ := log.Group(id)
			if states[id] != "" || !slices.ContainsFunc(sites.Used(log, g), func(e forestall.EnvironmentID) bool { return log.DatacenterOf(e) == d.Name }) {
				continue
			}
			state, detail, ask := s.planMove(ctx, log, d, g)
			for _, on := range g.Spec.DependsOn {
				if state == stepPending && states[on] == stepBlocked {
					state, detail = stepBlocked, fmt.Sprintf("it depends on %s, which is blocked", on)
				}
				if states[on] != "" && states[on] != stepMoved {
					ask = nil
				}
			}
			states[id], next = state, cmp.Or(next, ask)
			steps = append(steps, &forestallpb.EvacuationStep{Group: string(id), State: state, Detail: detail})
		}
	}
	if slices.ContainsFunc(log.RunningOperations(), func(op forestall.Operation) bool { return evacuates(op, d.Name) }) {
		next = nil
	}
	return steps, next
}

// planMove finds the next operation that takes g out of d. It passes the guards of a manual one.
func (s *Server) planMove(ctx context.Context, log fsm.State, d fsm.Datacenter, g forestall.Group) (state, detail string, next *rpc.Ask) {
	id, resources := g.Spec.ID, log.ResourcesOf(g.Spec.ID)
	source := slices.IndexFunc(resources, func(r forestall.Resource) bool { return r.Carries() && log.DatacenterOf(r.Environment) == d.Name })
	switch op, busy := log.Operation(g.Operation); {
	case busy && evacuates(op, d.Name):
		return stepMoving, fmt.Sprintf("%s: %s", op.ID, op.Step), nil
	case source < 0 && slices.ContainsFunc(resources, forestall.Resource.Carries):
		return stepMoved, "active in " + cmp.Or(string(log.WhereIs(id)), "other datacenters"), nil
	case busy && op.Kind != forestall.Drill:
		return stepPending, "waiting for " + string(op.ID), nil
	case source < 0:
		return stepBlocked, "it has no active resource", nil
	}
	for op := range log.History(id) {
		if d.Evacuation != nil && evacuates(op, d.Name) && op.EndedAt.After(d.Evacuation.Since) && op.State != forestall.Succeeded &&
			!strings.Contains(op.Error, evacuationCancelled) {
			return stepBlocked, fmt.Sprintf("%s ended as %s (%s); repeat the command to retry", op.ID, op.State, op.Error), nil
		}
	}
	open := func(e forestall.EnvironmentID) bool {
		to := log.Federation().Datacenter(log.DatacenterOf(e))
		return to != nil && to.Name != d.Name && to.Evacuation == nil && !slices.ContainsFunc(g.Spec.DependsOn, func(on forestall.GroupID) bool {
			at := log.WhereIs(on)
			return at != "" && at != e && log.DatacenterOf(at) != d.Name
		})
	}
	var options []rpc.Ask
	for _, r := range resources {
		if r.Role == forestall.RoleStandby && open(r.Environment) {
			options = append(options, rpc.Ask{Group: id, Kind: forestall.Switchover, Source: resources[source].ID, Destination: r.ID, Alone: true})
		}
	}
	if len(options) == 0 {
		for _, e := range slices.DeleteFunc(sites.Named(g.Spec), func(e forestall.EnvironmentID) bool { return !open(e) }) {
			options = append(options, rpc.Ask{Group: id, Kind: forestall.PreProvision, Environment: e})
		}
	}
	detail = "its spec names no usable environment in another datacenter"
	for _, ask := range options {
		_, _, err := backend{s}.startOperation(ctx, rpc.Write{Caller: rpc.Caller{Name: "evacuation"}, Reason: "dry run", ValidateOnly: true}, ask)
		switch {
		case err != nil:
			detail = err.Error()
		case ask.Kind == forestall.Switchover:
			return stepPending, fmt.Sprintf("switch over from %s to %s", ask.Source, ask.Destination), &ask
		default:
			return stepPending, fmt.Sprintf("add a standby in %s, then switch over", ask.Environment), &ask
		}
	}
	return stepBlocked, detail, nil
}
