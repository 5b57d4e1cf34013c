package renewal

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
)

// routineChecksPerSecond bounds the leadership checks for all routine renewals and epoch checks.
// The wait stays below the time after which an agent with a 2 s lease asks the other servers.
const routineChecksPerSecond = 20

// Keep serves a node's stream of routine renewals. It only grants: the agent learns any other
// outcome from Renew. revoked reports whether the caller's access has ended.
func (svc *Service) Keep(node forestall.NodeID, stream forestallpb.AgentLink_KeepLeasesServer, revoked func() bool) error {
	for ctx := stream.Context(); ; {
		req, err := stream.Recv()
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return err
		case !svc.Leading():
			return forestall.ErrNotLeader
		case revoked():
			return forestall.ErrPermissionDenied
		}
		s, err := svc.routine.read(ctx, svc.Raft)
		if err != nil {
			return err
		}
		res := &forestallpb.KeepLeasesResponse{}
		for _, r := range req.GetRenewals() {
			result, err := svc.decide(ctx, s, node, r)
			if err != nil {
				result = &forestallpb.RenewResponse{}
			}
			res.Results = append(res.Results, result)
		}
		if err := stream.Send(res); err != nil {
			return err
		}
	}
}

// sharedReads lets any number of callers share a bounded rate of linearizable reads. A caller
// joins only a read that has not begun (safety rule 2).
type sharedReads struct {
	mu      sync.Mutex // guards all below
	next    *sharedRead
	limiter *rate.Limiter
}

type sharedRead struct {
	done  chan struct{}
	state fsm.State
	err   error
}

func (r *sharedReads) read(ctx context.Context, from Reader) (fsm.State, error) {
	next := r.join(from)
	select {
	case <-next.done:
		return next.state, next.err
	case <-ctx.Done():
		return fsm.State{}, ctx.Err()
	}
}

func (r *sharedReads) join(from Reader) *sharedRead {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.next != nil {
		return r.next
	}
	if r.limiter == nil {
		r.limiter = rate.NewLimiter(routineChecksPerSecond, routineChecksPerSecond)
	}
	next := &sharedRead{done: make(chan struct{})}
	r.next = next
	time.AfterFunc(r.limiter.Reserve().Delay(), func() {
		r.mu.Lock()
		r.next = nil
		r.mu.Unlock()
		next.state, next.err = from.Read(context.Background(), consensus.Linearizable) // has its own timeout
		close(next.done)
	})
	return next
}
