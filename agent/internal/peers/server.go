package peers

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/net/netlimit"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// maxLease is the longest lease that a peer may request. No server grants a longer one.
const maxLease = forestall.MaxLease

// BreakGlass handles the requests that belong to a break-glass promotion.
type BreakGlass interface {
	Promote(context.Context, *forestallpb.BreakGlassRequest) (*forestallpb.BreakGlassResponse, error)
	FindWriter(ctx context.Context, group forestall.GroupID, epoch uint64) (*forestallpb.StandsResponse, error)
}

// Server authorizes and serves the requests of other agents.
type Server struct {
	forestallpb.UnimplementedAgentPeerServer

	cfg        Config
	breakGlass BreakGlass
	scrapes    atomic.Int32
}

// NewServer returns a Server.
func NewServer(cfg Config, breakGlass BreakGlass) *Server {
	return &Server{cfg: cfg, breakGlass: breakGlass}
}

// Serve handles requests on l until ctx ends.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	server := grpc.NewServer(
		grpc.Creds(credentials.NewTLS(s.cfg.serverTLS())),
		grpc.MaxRecvMsgSize(4<<10), grpc.MaxConcurrentStreams(100), grpc.MaxHeaderListSize(16<<10),
		grpc.ConnectionTimeout(10*time.Second), grpc.WaitForHandlers(true),
		grpc.ReadBufferSize(4<<10), grpc.WriteBufferSize(4<<10),
		grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionIdle: 5 * time.Minute}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 10 * time.Second, PermitWithoutStream: true}), // peers ping every 15 s
	)
	forestallpb.RegisterAgentPeerServer(server, s)
	stopped := make(chan struct{})
	stop := context.AfterFunc(ctx, func() { defer close(stopped); server.Stop() })
	err := server.Serve(netlimit.Listener(l, 8192, nil))
	if stop() {
		return fmt.Errorf("serve other agents: %w", err)
	}
	<-stopped
	return nil
}

// caller returns the node name and key ID from the client's verified certificate.
func (s *Server) caller(ctx context.Context) (forestall.NodeID, string, error) {
	from, _ := peer.FromContext(ctx)
	if from != nil {
		if info, ok := from.AuthInfo.(credentials.TLSInfo); ok {
			if info.State.ServerName == crossSiteName {
				return crossSiteCaller(info.State)
			}
			if id, ok := tlsx.IdentityOf(info.State); ok && id.Role == tlsx.RoleAgent && id.Cluster == s.cfg.Cluster {
				return forestall.NodeID(id.Name), tlsx.KeyID(info.State.VerifiedChains[0][0]), nil
			}
		}
	}
	return "", "", convert.Status(fmt.Errorf("the caller is not an agent of this cluster: %w", forestall.ErrPermissionDenied)).Err()
}

// Promise grants a peer lease to the group's writer on another node.
func (s *Server) Promise(ctx context.Context, r *forestallpb.PromiseRequest) (*forestallpb.PromiseResponse, error) {
	node, key, err := s.caller(ctx)
	if err != nil {
		return nil, err
	}
	group, ttl := forestall.GroupID(r.GetGroup()), r.GetTtl().AsDuration()
	switch {
	case !s.cfg.Assignment().HasMember(group, node, key):
		err = fmt.Errorf("node %s is not a known member of group %s: %w", node, group, forestall.ErrPermissionDenied)
	case ttl <= 0 || ttl > maxLease || r.GetRound() == 0:
		err = fmt.Errorf("peer lease request with duration %s and round %d: %w", ttl, r.GetRound(), forestall.ErrInvalid)
	default:
		err = s.cfg.Guardian.Promise(ctx, group, r.GetEpoch(), ttl, r.GetRound())
	}
	if err != nil {
		return nil, convert.Status(err).Err()
	}
	s.cfg.Granted.note(group, r.GetEpoch(), forestall.Position{Timeline: r.GetPosition().GetTimeline(), Offset: r.GetPosition().GetOffset()})
	s.cfg.Log.Debug("granted a peer lease", "group", group, "peer", node, "epoch", r.GetEpoch())
	return &forestallpb.PromiseResponse{}, nil
}

// Acquit releases the grant with the given random round ID, which only its holder
// knows.
func (s *Server) Acquit(ctx context.Context, r *forestallpb.AcquitRequest) (*forestallpb.AcquitResponse, error) {
	if _, _, err := s.caller(ctx); err != nil {
		return nil, err
	}
	if err := s.cfg.Guardian.Acquit(ctx, forestall.GroupID(r.GetGroup()), r.GetRound()); err != nil {
		return nil, convert.Status(err).Err()
	}
	return &forestallpb.AcquitResponse{}, nil
}

// Stands returns the time left on the local writer's lease.
func (s *Server) Stands(ctx context.Context, r *forestallpb.StandsRequest) (*forestallpb.StandsResponse, error) {
	if _, _, err := s.caller(ctx); err != nil {
		return nil, err
	}
	if r.GetBreakGlass() {
		found, err := s.breakGlass.FindWriter(ctx, forestall.GroupID(r.GetGroup()), r.GetEpoch())
		return found, convert.Status(err).Err()
	}
	left, err := s.cfg.leaseLeft(ctx, forestall.GroupID(r.GetGroup()), r.GetEpoch())
	if err != nil {
		return nil, convert.Status(err).Err()
	}
	return &forestallpb.StandsResponse{Left: durationpb.New(left)}, nil
}

// BreakGlass promotes a local resource at an operator's request while the servers are
// unreachable (docs/adr/0115). It refuses if it finds a leader or a running writer,
// and returns the assumptions that it could not verify.
func (s *Server) BreakGlass(ctx context.Context, r *forestallpb.BreakGlassRequest) (*forestallpb.BreakGlassResponse, error) {
	node, key, err := s.caller(ctx)
	if err != nil {
		return nil, err
	}
	if node != s.cfg.Node || key != tlsx.KeyID(s.cfg.Keeper.Certificate().Leaf) {
		return nil, convert.Status(fmt.Errorf("break-glass must be run on the standby's own node: %w", forestall.ErrPermissionDenied)).Err()
	}
	answer, err := s.breakGlass.Promote(ctx, r)
	if err != nil {
		return nil, convert.Status(err).Err()
	}
	return answer, nil
}
