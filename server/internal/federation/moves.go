package federation

import (
	"context"
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/backend"
	"github.com/forestall/forestall/server/internal/bulkmove"
	"github.com/forestall/forestall/server/internal/federation/sites"
	"github.com/forestall/forestall/server/internal/federation/wan"
)

// renameMove renames the environments in a request about a move. It returns the request's
// environment, or "" for other requests.
func renameMove(req any, rename sites.Rename) forestall.EnvironmentID {
	var names []*string
	switch r := req.(type) {
	case *forestallpb.StartEnvironmentMoveRequest:
		names = []*string{&r.Environment, &r.To}
	case *forestallpb.GetEnvironmentMoveRequest:
		names = []*string{&r.Environment}
	case *forestallpb.ListEnvironmentMovesRequest:
		names = []*string{&r.Environment}
	case *forestallpb.CancelEnvironmentMoveRequest:
		names = []*string{&r.Environment}
	default:
		return ""
	}
	for _, name := range names {
		*name = string(rename(forestall.EnvironmentID(*name)))
	}
	return forestall.EnvironmentID(*names[0])
}

// foreignMove reports whether req is about the move of another datacenter's environment, or the
// drain of a cross-site resource. It otherwise removes this datacenter's name from the environments in req.
func (p *Participant) foreignMove(s fsm.State, req any) bool {
	if r, ok := req.(*forestallpb.StartEnvironmentMoveRequest); ok {
		_, local := s.Resource(forestall.ResourceID(r.GetResource()))
		if crossSite, known := p.State().Resource(forestall.ResourceID(r.GetResource())); known && !local {
			r.Environment = string(crossSite.Environment)
			return true
		}
	}
	e := renameMove(req, func(e forestall.EnvironmentID) forestall.EnvironmentID {
		if _, own := s.Environment(e); own {
			return e
		}
		return p.unqualified(e)
	})
	_, own := s.Environment(e)
	return !own && p.State().DatacenterOf(e) != ""
}

// LatestMove returns the latest move of a local environment in this server's copy of the
// federation log, or the zero value.
func (p *Participant) LatestMove(e forestall.EnvironmentID) fsm.Move {
	m, _ := p.State().LatestMove(p.qualified(e))
	return m
}

// Hosts reports whether cross-site groups may run in a local environment.
func (p *Participant) Hosts(e forestall.EnvironmentID) bool {
	record := p.record()
	return len(record.Shared) > 0 && slices.Contains(record.Environments, e)
}

// StartMove repeats a request on the federation log, and adds the result to the local one.
// A failure is a warning, because the local groups must not depend on the WAN.
func (p *Participant) StartMove(ctx context.Context, w rpc.Write, r fsm.MoveRequest, local *forestallpb.EnvironmentMove) *forestallpb.EnvironmentMove {
	log := p.State()
	if !p.Hosts(r.Environment) && !p.LatestMove(r.Environment).Evacuated {
		return local
	}
	request := &forestallpb.StartEnvironmentMoveRequest{
		Id: r.ID, Environment: string(p.qualified(r.Environment)), Kind: string(r.Kind), To: string(sites.Resolve(log, p.name())(r.To)),
		Node: string(r.Node), AcceptDataLoss: r.AcceptDataLoss, Reason: r.Reason, RequestId: w.RequestID, ValidateOnly: w.ValidateOnly,
	}
	for _, id := range r.PoweredOff {
		if n, _ := log.Node(id); log.DatacenterOf(n.Environment) == p.name() {
			request.PoweredOff = append(request.PoweredOff, string(id))
		}
	}
	var response *forestallpb.StartEnvironmentMoveResponse
	conn, err := p.toLeader(wan.Log)
	if err == nil {
		ctx, cancel := context.WithTimeout(ctx, backend.MoveChecksWithin)
		defer cancel()
		response, err = forestallpb.NewEnvironmentMovesClient(conn).StartEnvironmentMove(ctx, request)
	}
	if err != nil {
		local.Warnings = append(local.Warnings, fmt.Sprintf("cross-site groups are not included: %v; repeat the command when that is resolved", err))
	}
	return bulkmove.Merge(local, response.GetMove())
}

// GetMove returns the cross-site part of a local environment's move, or nil.
func (p *Participant) GetMove(ctx context.Context, e forestall.EnvironmentID, id, consistency string) *forestallpb.EnvironmentMove {
	if id == "" || !p.Hosts(e) {
		return nil
	}
	request := &forestallpb.GetEnvironmentMoveRequest{Environment: string(p.qualified(e)), Id: id, Consistency: consistency}
	return p.localNames(readLog(ctx, p, forestallpb.EnvironmentMoves_GetEnvironmentMove_FullMethodName, request, &forestallpb.GetEnvironmentMoveResponse{}).GetMove())
}

// ListMoves returns the moves in the federation log.
func (p *Participant) ListMoves(ctx context.Context, consistency string) []*forestallpb.EnvironmentMove {
	if len(p.State().Moves()) == 0 {
		return nil
	}
	request := &forestallpb.ListEnvironmentMovesRequest{Consistency: consistency}
	all := readLog(ctx, p, forestallpb.EnvironmentMoves_ListEnvironmentMoves_FullMethodName, request, &forestallpb.ListEnvironmentMovesResponse{}).GetMoves()
	for _, m := range all {
		p.localNames(m)
	}
	return all
}

// CancelMove cancels the cross-site part of a local environment's move.
func (p *Participant) CancelMove(ctx context.Context, w rpc.Write, e forestall.EnvironmentID) (*forestallpb.EnvironmentMove, error) {
	var response *forestallpb.CancelEnvironmentMoveResponse
	conn, err := p.toLeader(wan.Log)
	if err == nil {
		request := &forestallpb.CancelEnvironmentMoveRequest{Environment: string(p.qualified(e)), Reason: w.Reason, RequestId: w.RequestID}
		response, err = forestallpb.NewEnvironmentMovesClient(conn).CancelEnvironmentMove(ctx, request)
	}
	if err != nil {
		return nil, fmt.Errorf("cancel the move of the cross-site groups: %w", err)
	}
	return p.localNames(response.GetMove()), nil
}

func (p *Participant) localNames(m *forestallpb.EnvironmentMove) *forestallpb.EnvironmentMove {
	if m != nil {
		m.Environment = string(p.unqualified(forestall.EnvironmentID(m.GetEnvironment())))
	}
	return m
}

// HasEnvironment reports whether the federation log has an environment of that name.
func (p *Participant) HasEnvironment(e forestall.EnvironmentID) bool {
	_, shared := p.State().Environment(e)
	return shared
}
