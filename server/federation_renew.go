package server

import (
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/singleflight"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/fsm"
)

// errElsewhere neither grants nor refuses a lease, so the writer follows on_control_loss.
var errElsewhere = fmt.Errorf("%w: the group is managed by another log", forestall.ErrUnavailable)

// renewedElsewhere reports whether this log must not answer a lease request.
//
// The federation log does not release the writer of an unknown group, which may be in transit.
// The writer's datacenter does that once the name is no longer reserved. A datacenter whose
// restored state predates the reservation relies on the agent.
func renewedElsewhere(s fsm.State, req *forestallpb.RenewRequest) bool {
	id := forestall.GroupID(req.GetGroup())
	_, known := s.Group(id)
	if s.Federation().Log {
		return !known || s.Federation().Rebuilding
	}
	if !known && (req.GetCrossSite() || s.MayBeCrossSite(id)) {
		return true
	}
	return s.Shares(id) || req.GetCrossSite() && s.Recovers(id)
}

// epochCache lets all routers of a datacenter share one epoch check across the WAN.
type epochCache struct {
	calls  singleflight.Group
	checks sync.Map // epochCheck by group
}

type epochCheck struct {
	epoch    uint64
	sent     time.Time
	response *forestallpb.RenewResponse
}

// left returns how long the epoch is certain to remain valid.
func (c epochCheck) left() time.Duration {
	return c.response.GetTtl().AsDuration() - forestall.Outlasting(time.Since(c.sent))
}

// renewals forwards lease requests to the federation log. A writer's own are never cached.
type renewals struct {
	grpc.ClientConnInterface
	cache *epochCache
}

func (r renewals) Invoke(ctx context.Context, method string, in, out any, options ...grpc.CallOption) error {
	req, _ := in.(*forestallpb.RenewRequest)
	resp, _ := out.(*forestallpb.RenewResponse)
	if req.GetResource() != "" {
		return r.ClientConnInterface.Invoke(ctx, method, in, out, options...)
	}
	cached, _ := r.cache.checks.Load(req.GetGroup())
	check, _ := cached.(epochCheck)
	if check.epoch != req.GetEpoch() || time.Since(check.sent) >= check.response.GetTtl().AsDuration()/6 {
		fresh, err, _ := r.cache.calls.Do(fmt.Sprint(req.GetGroup(), " ", req.GetEpoch()), func() (any, error) {
			// One router's cancellation must not fail the others.
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
			defer cancel()
			c := epochCheck{req.GetEpoch(), time.Now(), &forestallpb.RenewResponse{}}
			err := r.ClientConnInterface.Invoke(ctx, method, in, c.response, options...)
			if err == nil {
				r.cache.checks.Store(req.GetGroup(), c)
			}
			return c, err
		})
		if err != nil {
			return err
		}
		check, _ = fresh.(epochCheck)
	}
	left := max(check.left(), 0)
	proto.Merge(resp, renewal(check.response.GetGranted() && left > 0, left, check.response.GetReason()))
	return nil
}
