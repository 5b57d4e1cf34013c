package rpc

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/backoff"
)

// forwardTarget returns the connection to the leader, or nil if this server handles the call.
func (i *interceptor) forwardTarget(ctx context.Context, r rule, req any, forwarded bool) (grpc.ClientConnInterface, error) {
	if r.where == here {
		return nil, nil
	}
	if c, ok := req.(interface{ GetConsistency() string }); ok && r.where != leader && Consistency(c.GetConsistency()) == Stale {
		return nil, nil
	}
	conn, self, err := i.cfg.Backend.LeaderConn(ctx)
	switch {
	case r.where == leaderIfKnown && (err != nil || forwarded):
		return nil, nil // status and membership are needed most when there is no leader
	case err != nil:
		return nil, err
	case self:
		return nil, nil
	case forwarded: // the two servers disagree about the leader
		return nil, forestall.ErrNotLeader
	}
	return conn, nil
}

// leaderCheckEvery is how often a forwarded call checks who leads. It also gives a leader that has just
// stepped down time to respond.
const leaderCheckEvery = 2 * time.Second

var errLeaderReplaced = errors.New("it did not respond, and another server leads now")

// forwardToLeader is like forward, but stops waiting for a leader that has been replaced. A paused server
// keeps its connections.
func (i *interceptor) forwardToLeader(ctx context.Context, conn grpc.ClientConnInterface, method string, r rule, req any) (any, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer time.AfterFunc(leaderCheckEvery, func() {
		for ctx.Err() == nil {
			now, _, err := i.cfg.Backend.LeaderConn(ctx)
			if backoff.Sleep(ctx, leaderCheckEvery) && err == nil && now != conn {
				cancel(errLeaderReplaced)
			}
		}
	}).Stop()
	return forward(ctx, conn, method, r, req)
}

// forward calls the leader on the client's behalf and returns its response.
func forward(ctx context.Context, conn grpc.ClientConnInterface, method string, r rule, req any) (any, error) {
	_, resp, err := newMessages(method)
	if err != nil {
		return nil, err
	}
	err = conn.Invoke(OnBehalf(ctx), method, req, resp)
	if err != nil && errors.Is(context.Cause(ctx), errLeaderReplaced) {
		err = status.Error(codes.Unavailable, errLeaderReplaced.Error())
	}
	if s := status.Convert(err); s.Code() == codes.Unavailable && len(s.Details()) == 0 { // a transport error, not a response from the leader
		if r.write { // the leader may already have started the write
			return nil, fmt.Errorf("%s, forwarded to the leader: %w: %s", short(method), forestall.ErrOutcomeUnknown, s.Message())
		}
		return nil, fmt.Errorf("%s, forwarded to the leader: %w: %s", short(method), forestall.ErrUnavailable, s.Message())
	}
	if err != nil {
		return nil, err
	}
	return resp, nil
}

// OnBehalf returns a context for a call to another server. It carries the client's identity,
// which also prevents a second hop.
func OnBehalf(ctx context.Context) context.Context {
	return metadata.NewOutgoingContext(ctx, metadata.Pairs(callerHeader, CallerOf(ctx).header()))
}

// newMessages returns an empty request and response of a method.
func newMessages(method string) (req, resp proto.Message, err error) {
	service, name, _ := strings.Cut(strings.TrimPrefix(method, "/"), "/")
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(service + "." + name))
	if err != nil {
		return nil, nil, fmt.Errorf("forward %s: %w", method, err)
	}
	m, ok := d.(protoreflect.MethodDescriptor)
	if !ok {
		return nil, nil, fmt.Errorf("forward %s: unknown method", method)
	}
	t, err := protoregistry.GlobalTypes.FindMessageByName(m.Output().FullName())
	if err != nil {
		return nil, nil, fmt.Errorf("forward %s: %w", method, err)
	}
	in, err := protoregistry.GlobalTypes.FindMessageByName(m.Input().FullName())
	if err != nil {
		return nil, nil, fmt.Errorf("forward %s: %w", method, err)
	}
	return in.New().Interface(), t.New().Interface(), nil
}
