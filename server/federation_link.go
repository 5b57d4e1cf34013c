package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	statuspb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/agentlink"
	"github.com/forestall/forestall/server/internal/federation/wan"
	"github.com/forestall/forestall/server/internal/ownership"
)

// federationLink serves the other servers of the federation.
type federationLink struct {
	forestallpb.UnimplementedFederationLinkServer
	log *Server
}

// caller returns the calling datacenter. Its connection may have outlived its membership.
func (l federationLink) caller(ctx context.Context) (*fsm.Datacenter, error) {
	if d := l.log.federation.record().Datacenter(wan.Caller(ctx)); d != nil {
		return d, nil
	}
	return nil, convert.Status(fmt.Errorf("%w: %s is not a member of the federation", forestall.ErrPermissionDenied, wan.Caller(ctx))).Err()
}

func (l federationLink) DescribeLog(ctx context.Context, r *forestallpb.DescribeLogRequest) (*forestallpb.DescribeLogResponse, error) {
	if _, err := l.caller(ctx); err != nil {
		return nil, err
	}
	out := &forestallpb.DescribeLogResponse{Id: string(l.log.cfg.ID), ClusterRules: uint32(l.log.federation.local.node.State().Cluster().Rules)}
	out.LastTerm, out.LastIndex = l.log.node.LastEntry()
	for _, m := range l.log.node.Servers() {
		if out.Members = append(out.Members, string(m.ID)); m.Voter {
			out.Voters = append(out.Voters, string(m.ID))
		}
	}
	out.Reached = l.log.probeMembers(ctx, r.GetProbe())
	if r.GetStatus() {
		out.Status = l.log.describeFederation(r.GetEvacuate())
	}
	return out, nil
}

func (l federationLink) ProposeEntry(ctx context.Context, r *forestallpb.ProposeEntryRequest) (*forestallpb.ProposeEntryResponse, error) {
	if _, err := l.caller(ctx); err != nil {
		return nil, err
	}
	entry, err := fsm.DecodeEntry(r.GetEntry())
	if err != nil || len(entry.Requests) != 1 {
		return nil, convert.Status(errors.Join(fmt.Errorf("%w: the leader of the federation log cannot read the request; run the same release in all datacenters", forestall.ErrInvalid), err)).Err()
	}
	if err := l.log.node.State().MayWrite(entry.Requests[0].Commands...); err != nil {
		return nil, convert.Status(err).Err()
	}
	res, err := l.log.node.Propose(ctx, entry.Requests[0])
	if err != nil {
		return nil, convert.Status(err).Err()
	}
	l.log.node.Wake()
	out := &forestallpb.ProposeEntryResponse{Index: res.Index}
	if res.Err != nil {
		out.Refusal, err = proto.Marshal(convert.Status(res.Err).Proto())
	}
	return out, err
}

// linkTimeout bounds a call to another server of the federation.
const linkTimeout = 3 * time.Second

// propose commits a request to the federation log. If it returns an error, the outcome is
// unknown.
func (f *federation) propose(ctx context.Context, r fsm.Request) (res fsm.Result, err error) {
	entry, err := fsm.EncodeEntry(fsm.Entry{Requests: []fsm.Request{r}})
	if err != nil {
		return fsm.Result{Err: err}, nil
	}
	conn, err := f.toLeader(wan.Link)
	if err != nil {
		return res, err
	}
	ctx, cancel := context.WithTimeout(ctx, linkTimeout)
	defer cancel()
	out, err := forestallpb.NewFederationLinkClient(conn).ProposeEntry(ctx, &forestallpb.ProposeEntryRequest{Entry: entry})
	if err != nil {
		return res, convert.FromError(err)
	}
	var refusal statuspb.Status
	if err := proto.Unmarshal(out.GetRefusal(), &refusal); err != nil {
		return res, err
	}
	for wait := 0; wait < 50 && f.state().Index() < out.GetIndex(); wait++ { // so that callers usually read their write
		backoff.Sleep(ctx, 20*time.Millisecond)
	}
	return fsm.Result{Index: out.GetIndex(), Err: convert.FromError(status.ErrorProto(&refusal))}, nil
}

func (f *federation) commit(ctx context.Context, actor string, commands ...fsm.Command) error {
	res, err := f.propose(ctx, fsm.Request{Actor: actor, Commands: commands})
	if err != nil {
		return err
	}
	return res.Err
}

// describe asks a server for its view of the federation log.
func (f *federation) describe(ctx context.Context, m wan.Member, r *forestallpb.DescribeLogRequest) (*forestallpb.DescribeLogResponse, error) {
	if m.Address == "" {
		return nil, errNoFederationLeader
	}
	conn, err := f.network.Client(wan.Link, m.Datacenter, m.Address)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, linkTimeout/2)
	defer cancel()
	out, err := forestallpb.NewFederationLinkClient(conn).DescribeLog(ctx, r)
	return out, convert.FromError(err)
}

// Relay gives each of a datacenter's agents a session with the leader of the federation log.
func (l federationLink) Relay(stream forestallpb.FederationLink_RelayServer) error {
	from, err := l.caller(stream.Context())
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()
	out := make(chan *forestallpb.RelayResponse, relayQueue)
	sessions := map[string]*relayedAgent{}
	return exchange(ctx, stream.Send, stream.Recv, out, l.log.node.Leading, func(m *forestallpb.RelayRequest) {
		a := sessions[m.GetNode()]
		switch hello := m.GetMessage().GetHello(); {
		case m.GetNode() == "":
			for _, a := range sessions {
				a.deliver(a.idle)
			}
		case hello != nil || m.GetMessage() == nil:
			if delete(sessions, m.GetNode()); a != nil {
				a.end()
			}
			if hello != nil {
				sessions[m.GetNode()] = l.serveAgent(ctx, from.Name, m, out)
			}
		case a != nil:
			if r := m.GetMessage().GetReport(); r != nil {
				a.idle = idleReport(r)
			}
			a.deliver(m.GetMessage())
		}
	})
}

func (l federationLink) serveAgent(ctx context.Context, datacenter string, hello *forestallpb.RelayRequest, out chan<- *forestallpb.RelayResponse) *relayedAgent {
	ctx, end := context.WithCancel(ctx)
	a := &relayedAgent{node: hello.GetNode(), state: l.log.node.State, context: func() context.Context { return ctx }, end: end, in: make(chan *forestallpb.ConnectRequest, 256), out: out}
	a.overrun = sync.OnceFunc(func() { go a.close() })
	a.deliver(hello.GetMessage())
	go func() {
		defer a.close()
		if n, ok := a.state().Node(forestall.NodeID(a.node)); ok && a.state().DatacenterOf(n.Environment) == datacenter {
			err := l.log.replica.Agents.Serve(n.ID, n.Key, a.state, func(h *forestallpb.Hello) error {
				l.log.replica.Owners.Relayed(ownership.NodeKey{Node: n.ID, Key: n.Key}, h.GetBootId())
				return agentlink.Admit(n.ID, n.Key, h, a.state())
			}, a)
			l.log.log.Debug("relayed session ended", "node", n.ID, "err", err)
		}
	}()
	return a
}

// relayedAgent presents the relayed messages of one agent as its stream.
type relayedAgent struct {
	grpc.ServerStream // nil; sessions use only the methods below

	node         string
	state        func() fsm.State
	context      func() context.Context
	end, overrun func()
	in           chan *forestallpb.ConnectRequest
	out          chan<- *forestallpb.RelayResponse
	idle         *forestallpb.ConnectRequest // repeated at each heartbeat; nil if the agent is not idle
}

func (a *relayedAgent) deliver(m *forestallpb.ConnectRequest) {
	if m == nil {
		return
	}
	select {
	case a.in <- m:
	default:
		a.overrun()
	}
}

// close ends the session, and has the relay open a new one.
func (a *relayedAgent) close() {
	if a.Context().Err() == nil {
		_ = a.Send(nil) // fails only if the session has ended
	}
	a.end()
}

func (a *relayedAgent) Context() context.Context { return a.context() }

func (a *relayedAgent) Recv() (*forestallpb.ConnectRequest, error) {
	select {
	case m := <-a.in:
		return m, nil
	case <-a.Context().Done():
		return nil, io.EOF
	}
}

func (a *relayedAgent) Send(m *forestallpb.ConnectResponse) error {
	if ack := m.GetAck(); ack != nil && len(ack.GetScores())+len(ack.GetNear()) == 0 {
		return nil
	}
	if as := m.GetAssignment(); as != nil {
		s := a.state()
		for g := range s.Groups() {
			if s.Federation().Arrived[g.Spec.ID] <= as.GetRevision() && !slices.Contains(as.GetKeep(), string(g.Spec.ID)) {
				as.CrossSite = append(as.CrossSite, string(g.Spec.ID))
			}
		}
	}
	select {
	case a.out <- &forestallpb.RelayResponse{Node: a.node, Message: m}:
		return nil
	case <-a.Context().Done():
		return a.Context().Err()
	}
}
