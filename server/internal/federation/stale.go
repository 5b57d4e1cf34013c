package federation

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
)

// markStale marks a response that was read from this server's copy of the federation log.
func markStale(response any) {
	switch r := response.(type) {
	case *forestallpb.GetGroupResponse:
		if r.GetGroup() != nil {
			r.Group.Stale = true
		}
	case *forestallpb.ListGroupsResponse:
		for _, g := range r.GetGroups() {
			g.Stale = true
		}
	case *forestallpb.ListGroupSummariesResponse:
		for _, g := range r.GetGroups() {
			g.Stale = true
		}
	case *forestallpb.GetStatusResponse:
		for _, in := range r.GetGroupStates() {
			in.State = staleState
		}
	}
}

// staleState is shown instead of the state of cross-site groups in the status of an isolated
// datacenter.
const staleState = "stale"

// lastKnown reads a group from this server's copy of the federation log.
type lastKnown struct{ grpc.ClientConnInterface }

func (l lastKnown) Invoke(ctx context.Context, method string, in, out any, options ...grpc.CallOption) error {
	req, _ := in.(*forestallpb.GetGroupRequest)
	req = proto.CloneOf(req)
	req.Consistency = string(rpc.Stale)
	err := l.ClientConnInterface.Invoke(ctx, method, req, out, options...)
	markStale(out)
	return err
}
