package agent

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/internal/breakglass"
	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/net/netlimit"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// peerPort is where agents ask each other, unless the configuration says else.
const peerPort = "7600"

// longestLease bounds what another agent can have promised: no server grants more.
const longestLease = time.Minute

// peers is this node's end of what agents ask each other when no server answers
// (docs/adr/0090). It answers from the guardian, and decides nothing.
type peers struct {
	forestallpb.UnimplementedAgentPeerServer

	a          *Agent
	guard      Guardian
	breakGlass *breakglass.Promoter
	pool       conns.Pool[lease.Member]
}

// listen opens the port for other agents and returns where they ask; without one
// the writers of this node's groups have nobody's promise from here.
func (a *Agent) listen() (l net.Listener, told string) {
	at, told := a.cfg.peerAddresses()
	open := a.parts.Listen
	if open == nil {
		open = func(address string) (net.Listener, error) { return net.Listen("tcp", address) }
	}
	l, err := open(at)
	if err != nil {
		a.log.Warn("cannot listen for other agents, so primaries of this node's groups will stop if the servers become unreachable (policy.on_control_loss); set peer in the agent configuration", "peer", at, "err", err)
		return nil, ""
	}
	return l, told
}

// serve answers on l until ctx ends.
func (p *peers) serve(ctx context.Context, l net.Listener) error {
	s := grpc.NewServer(
		grpc.Creds(credentials.NewTLS(p.a.peerServerTLS())),
		grpc.MaxRecvMsgSize(4<<10), grpc.MaxConcurrentStreams(100), grpc.MaxHeaderListSize(16<<10),
		grpc.ConnectionTimeout(10*time.Second), grpc.WaitForHandlers(true),
		grpc.ReadBufferSize(4<<10), grpc.WriteBufferSize(4<<10),
		grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionIdle: 5 * time.Minute}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 10 * time.Second, PermitWithoutStream: true}), // peers ping every 15 s
	)
	forestallpb.RegisterAgentPeerServer(s, p)
	stopped := make(chan struct{})
	stop := context.AfterFunc(ctx, func() { defer close(stopped); s.Stop() })
	err := s.Serve(netlimit.Listener(l, 8192, nil))
	if stop() {
		return fmt.Errorf("serve other agents: %w", err)
	}
	<-stopped
	return nil
}

// caller is the node that asks, as its certificate proves, and its key.
func (p *peers) caller(ctx context.Context) (forestall.NodeID, string, error) {
	from, _ := peer.FromContext(ctx)
	if from != nil {
		if info, ok := from.AuthInfo.(credentials.TLSInfo); ok {
			if info.State.ServerName == crossSiteName {
				return crossSiteCaller(info.State)
			}
			if id, ok := tlsx.IdentityOf(info.State); ok && id.Role == tlsx.RoleAgent && id.Cluster == p.a.node.Cluster {
				return forestall.NodeID(id.Name), tlsx.KeyID(info.State.VerifiedChains[0][0]), nil
			}
		}
	}
	return "", "", convert.Status(fmt.Errorf("the caller is not an agent of this cluster: %w", forestall.ErrPermissionDenied)).Err()
}

// Promise grants a peer lease to the group's writer on another node.
func (p *peers) Promise(ctx context.Context, r *forestallpb.PromiseRequest) (*forestallpb.PromiseResponse, error) {
	node, key, err := p.caller(ctx)
	if err != nil {
		return nil, err
	}
	group, ttl := forestall.GroupID(r.GetGroup()), r.GetTtl().AsDuration()
	switch {
	case !p.a.assignments.Current().HasMember(group, node, key):
		err = fmt.Errorf("node %s is not a known member of group %s: %w", node, group, forestall.ErrPermissionDenied)
	case ttl <= 0 || ttl > longestLease || r.GetRound() == 0:
		err = fmt.Errorf("peer lease request with duration %s and round %d: %w", ttl, r.GetRound(), forestall.ErrInvalid)
	default:
		err = p.guard.Promise(ctx, group, r.GetEpoch(), ttl, r.GetRound())
	}
	if err != nil {
		return nil, convert.Status(err).Err()
	}
	p.a.log.Debug("granted a peer lease", "group", group, "peer", node, "epoch", r.GetEpoch())
	return &forestallpb.PromiseResponse{}, nil
}

// Acquit releases the grant with the given random round ID, which only its holder
// knows.
func (p *peers) Acquit(ctx context.Context, r *forestallpb.AcquitRequest) (*forestallpb.AcquitResponse, error) {
	if _, _, err := p.caller(ctx); err != nil {
		return nil, err
	}
	if err := p.guard.Acquit(ctx, forestall.GroupID(r.GetGroup()), r.GetRound()); err != nil {
		return nil, convert.Status(err).Err()
	}
	return &forestallpb.AcquitResponse{}, nil
}

// Stands returns the time left on the local writer's lease.
func (p *peers) Stands(ctx context.Context, r *forestallpb.StandsRequest) (*forestallpb.StandsResponse, error) {
	if _, _, err := p.caller(ctx); err != nil {
		return nil, err
	}
	if r.GetBreakGlass() {
		found, err := p.breakGlass.FindWriter(ctx, forestall.GroupID(r.GetGroup()), r.GetEpoch())
		return found, convert.Status(err).Err()
	}
	left, err := p.left(ctx, forestall.GroupID(r.GetGroup()), r.GetEpoch())
	if err != nil {
		return nil, convert.Status(err).Err()
	}
	return &forestallpb.StandsResponse{Left: durationpb.New(left)}, nil
}

func (p *peers) left(ctx context.Context, group forestall.GroupID, epoch uint64) (time.Duration, error) {
	held, err := p.guard.Leases(ctx)
	if h := held[group]; err == nil && h.Epoch == epoch {
		return h.Left, nil
	}
	return 0, err
}

// peersOf is the other side: lease.Peers, and lease.Ask of a writer's own agent.
type peersOf struct{ *peers }

func (a *Agent) newPeers(guard Guardian) peersOf {
	p := &peers{a: a, guard: guard}
	p.pool.Dial = func(m lease.Member) (*grpc.ClientConn, error) {
		return conns.Connect(m.Peer, a.peerClientTLS(m), a.parts.Dial)
	}
	return peersOf{p}
}

// maxPreconnectedPeers bounds the idle connections of a node that routes many groups.
const maxPreconnectedPeers = 16

// needed returns the peers that this node contacts when no server responds. Those that
// grant leases to its own writers come first.
func (p peersOf) needed() (members []lease.Member) {
	current := p.a.assignments.Current()
	add := func(group forestall.GroupID) {
		for _, m := range current.Members[group] {
			if m.Node != p.a.cfg.Node && m.Peer != "" && len(members) < maxPreconnectedPeers && !slices.Contains(members, m) {
				members = append(members, m)
			}
		}
	}
	for i := range current.Resources {
		if as := &current.Resources[i]; as.Own && as.Resource.Role == forestall.RoleWriter {
			add(as.Resource.Group)
		}
	}
	for _, group := range slices.Sorted(maps.Keys(current.Leased)) {
		add(group)
	}
	return members
}

func (p peersOf) to(m lease.Member) (forestallpb.AgentPeerClient, error) {
	c, err := p.pool.Get(m)
	if err != nil {
		return nil, err
	}
	return forestallpb.NewAgentPeerClient(c), nil
}

func (p peersOf) Promise(ctx context.Context, m lease.Member, group forestall.GroupID, epoch uint64, ttl time.Duration, round uint64) error {
	c, err := p.to(m)
	if err != nil {
		return err
	}
	_, err = c.Promise(ctx, &forestallpb.PromiseRequest{Group: string(group), Epoch: epoch, Ttl: durationpb.New(ttl), Round: round})
	return convert.FromError(err)
}

func (p peersOf) Acquit(ctx context.Context, m lease.Member, group forestall.GroupID, round uint64) error {
	c, err := p.to(m)
	if err != nil {
		return err
	}
	_, err = c.Acquit(ctx, &forestallpb.AcquitRequest{Group: string(group), Round: round})
	return convert.FromError(err)
}

// stands asks every node of the group, since any may have the writer: the first
// that has it answers for all.
func (p peersOf) stands(ctx context.Context, group forestall.GroupID, epoch uint64) (lease.Answer, error) {
	type answer struct {
		left time.Duration
		err  error
	}
	members := p.a.assignments.Current().Members[group]
	answers := make(chan answer, len(members))
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	for _, m := range members {
		wg.Go(func() {
			left, err := p.ask(ctx, m, group, epoch)
			answers <- answer{left, err}
		})
	}
	var errs []error
	for range members {
		a := <-answers
		if a.left > 0 {
			return lease.Answer{Granted: true, TTL: a.left}, nil
		}
		errs = append(errs, a.err)
	}
	return lease.Answer{Reason: "no agent of the group reports a running writer"}, errors.Join(errs...)
}

func (p peersOf) ask(ctx context.Context, m lease.Member, group forestall.GroupID, epoch uint64) (time.Duration, error) {
	switch {
	case m.Node == p.a.cfg.Node:
		return p.left(ctx, group, epoch)
	case m.Peer == "":
		return 0, fmt.Errorf("the agent on %s has no peer address: %w", m.Node, forestall.ErrUnavailable)
	}
	c, err := p.to(m)
	if err != nil {
		return 0, err
	}
	r, err := c.Stands(ctx, &forestallpb.StandsRequest{Group: string(group), Epoch: epoch})
	return r.GetLeft().AsDuration(), convert.FromError(err)
}

// BreakGlass promotes a local resource at an operator's request while the servers are
// unreachable (docs/adr/0115). It refuses if it finds a leader or a running writer,
// and returns the assumptions that it could not verify.
func (p *peers) BreakGlass(ctx context.Context, r *forestallpb.BreakGlassRequest) (*forestallpb.BreakGlassResponse, error) {
	node, key, err := p.caller(ctx)
	if err != nil {
		return nil, err
	}
	if node != p.a.cfg.Node || key != tlsx.KeyID(p.a.keeper.Certificate().Leaf) {
		return nil, convert.Status(fmt.Errorf("break-glass must be run on the standby's own node: %w", forestall.ErrPermissionDenied)).Err()
	}
	answer, err := p.breakGlass.Promote(ctx, r)
	if err != nil {
		return nil, convert.Status(err).Err()
	}
	return answer, nil
}

// askForWriter calls FindWriter on a member's node. An agent of release 0f86fe7 or earlier
// reports only a writer of epoch.
func (p *peers) askForWriter(ctx context.Context, m lease.Member, group forestall.GroupID, epoch uint64) (*forestallpb.StandsResponse, error) {
	if m.Node == p.a.cfg.Node || m.Peer == "" {
		left, err := peersOf{p}.ask(ctx, m, group, epoch)
		return &forestallpb.StandsResponse{Left: durationpb.New(left)}, err
	}
	c, err := peersOf{p}.to(m)
	if err != nil {
		return nil, err
	}
	return c.Stands(ctx, &forestallpb.StandsRequest{Group: string(group), Epoch: epoch, BreakGlass: true})
}
