package peers

import (
	"context"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

const (
	maxCheckedPeers = 8
	checkTimeout    = 2 * time.Second
)

// CheckAgent answers a server that runs the checks of forestall doctor.
func (s *Server) CheckAgent(ctx context.Context, r *forestallpb.CheckAgentRequest) (*forestallpb.CheckAgentResponse, error) {
	if !s.calledByServer(ctx) {
		return nil, convert.Status(fmt.Errorf("the caller is not a server of this cluster: %w", forestall.ErrPermissionDenied)).Err()
	}
	if n := len(r.GetPeers()); n > maxCheckedPeers {
		return nil, convert.Status(fmt.Errorf("peers: %d is more than %d: %w", n, maxCheckedPeers, forestall.ErrInvalid)).Err()
	}
	out := &forestallpb.CheckAgentResponse{Unreachable: map[string]string{}, AbsentAllowLists: s.cfg.AbsentAllowLists}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, m := range r.GetPeers() {
		wg.Go(func() {
			if problem := s.cfg.reach(ctx, assignment.DecodeMember(m)); problem != "" {
				mu.Lock()
				defer mu.Unlock()
				out.Unreachable[m.GetNode()] = problem
			}
		})
	}
	wg.Wait()
	return out, nil
}

// reach makes a call that changes nothing on a new connection to m, and returns why that failed.
func (cfg Config) reach(ctx context.Context, m lease.Member) string {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	conn, err := conns.Connect(m.Peer, cfg.clientTLS(m), cfg.Dial)
	if err != nil {
		return err.Error()
	}
	defer conn.Close()
	_, err = forestallpb.NewAgentPeerClient(conn).Stands(ctx, &forestallpb.StandsRequest{})
	switch status.Code(err) {
	case codes.OK:
		return ""
	case codes.DeadlineExceeded:
		return "no response from " + m.Peer
	default:
		return status.Convert(err).Message()
	}
}
