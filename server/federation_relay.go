package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/federation/sites"
	"github.com/forestall/forestall/server/internal/federation/wan"
)

const (
	relayQueue   = 8192            // messages; a relay that falls further behind is reopened
	relayTimeout = 3 * time.Second // without a heartbeat, or without a report from an agent
)

// relay passes what agents report about cross-site groups to the leader of the federation log,
// and its assignments and tasks back. It runs on the local leader. An idle agent's unchanged
// reports are not sent: the heartbeat stands for them.
type relay struct {
	mu   sync.Mutex // guards all below, and the fields of each tap
	taps map[forestall.NodeID]*tap
	send func(*forestallpb.RelayRequest) // nil while there is no link
	// heard is when the leader last sent a message, and since is when it began to after a gap.
	since, heard time.Time
}

func (r *relay) contact() (since, last time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.since, r.heard
}

// reopen starts new sessions, in which the leader sends each node its whole assignment.
func (r *relay) reopen() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, t := range r.taps {
		t.open = false
	}
}

// exchange runs one end of a relay stream, until it fails, the peer is silent or wanted returns
// false. The caller must then end the stream.
func exchange[Out, In any](ctx context.Context, send func(*Out) error, receive func() (*In, error), out chan *Out, wanted func() bool, handle func(*In)) error {
	failed := make(chan error, 2)
	var heard atomic.Pointer[time.Time]
	heard.Store(new(time.Now()))
	go func() {
		m, err := receive()
		for ; err == nil && ctx.Err() == nil; m, err = receive() {
			heard.Store(new(time.Now()))
			handle(m)
		}
		failed <- err
	}()
	go func() {
		heartbeat := time.NewTicker(time.Second)
		defer heartbeat.Stop()
		var err error
		for err == nil {
			select {
			case m := <-out:
				err = send(m)
			case <-heartbeat.C:
				err = send(new(Out))
			case <-ctx.Done():
				err = ctx.Err()
			}
		}
		failed <- err
	}()
	for wanted() {
		if time.Since(*heard.Load()) > relayTimeout {
			return errors.New("no heartbeat")
		}
		select {
		case err := <-failed:
			return err
		case <-time.After(250 * time.Millisecond):
		}
	}
	return nil
}

// relayTo relays until the link fails, or the leader or the trust bundles change.
func (f *federation) relayTo(ctx context.Context, leader wan.Member) error {
	conn, err := f.toLeader(wan.Link)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	slow := time.AfterFunc(relayTimeout, cancel)
	stream, err := forestallpb.NewFederationLinkClient(conn).Relay(ctx)
	if slow.Stop(); err != nil {
		return err
	}
	stream.Context() // disables gRPC's transparent retry, which would block Send until it has reconnected
	out := make(chan *forestallpb.RelayRequest, relayQueue)
	f.relay.use(func(m *forestallpb.RelayRequest) {
		select {
		case out <- m:
		default:
			cancel()
		}
	})
	defer f.relay.use(nil)
	bundles := bundlesOf(f.record())
	return exchange(ctx, stream.Send, stream.Recv, out,
		func() bool { return f.leader() == leader && bundlesOf(f.record()) == bundles },
		func(m *forestallpb.RelayResponse) { f.deliver(ctx, m, bundles) })
}

func bundlesOf(r fsm.Federation) (all string) {
	for _, d := range r.Datacenters {
		if !d.Witness {
			all += d.CA
		}
	}
	return all
}

func (r *relay) use(send func(*forestallpb.RelayRequest)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.send = send
	for _, t := range r.taps {
		t.open = false
	}
}

// relays reports whether a node has a session with the leader of the federation log.
func (r *relay) relays(node forestall.NodeID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.taps[node] != nil && r.taps[node].open
}

// deliver passes a message from the leader of the federation log to its agent. Only shared
// nodes have a session, and they get tasks only for groups whose names are reserved here.
func (f *federation) deliver(ctx context.Context, r *forestallpb.RelayResponse, bundles string) {
	m, state := r.GetMessage(), f.local.node.State
	group := forestall.GroupID(m.GetTask().GetGroup())
	for wait := 0; group != "" && !state().Shares(group) && wait < 25; wait++ { // a new group's name is about to be reserved
		backoff.Sleep(ctx, 20*time.Millisecond)
	}
	f.relay.mu.Lock()
	defer f.relay.mu.Unlock()
	if time.Since(f.relay.heard) > relayTimeout {
		f.relay.since = time.Now()
	}
	f.relay.heard = time.Now()
	switch t := f.relay.taps[forestall.NodeID(r.GetNode())]; {
	case r.GetNode() == "":
		for _, t := range f.relay.taps {
			if time.Since(t.reported) > relayTimeout {
				t.close()
			}
		}
	case t == nil || !t.open:
	case m == nil:
		t.open = false
	case m.GetAck() != nil:
		t.ack, t.acked = m.GetAck(), time.Now()
	case m.GetAssignment() != nil:
		as := m.GetAssignment()
		as.FederationCa = []byte(bundles)
		as.CrossSite = slices.DeleteFunc(as.CrossSite, func(id string) bool { _, own := state().Group(forestall.GroupID(id)); return own })
		t.assign(as)
	case state().Shares(group):
		if r, own := state().Resource(forestall.ResourceID(m.GetTask().GetResource())); own {
			f.local.log.Error("rejected a cross-site task for a resource of a local group", "group", group, "resource", r.ID)
			return
		}
		t.tasks[m.GetTask().GetId()] = true
		f.local.replica.Agents.SendTo(t.node, m)
	}
}

// tap is an agent's stream, without the parts that concern cross-site groups.
type tap struct {
	forestallpb.AgentLink_ConnectServer
	f     *federation
	node  forestall.NodeID
	hello *forestallpb.Hello

	open, ended     bool // the session with the federation log; the agent's stream
	reported, acked time.Time
	idle            *forestallpb.ConnectRequest // what the heartbeat stands for
	ack             *forestallpb.ReportAck
	tasks           map[string]bool // relayed and not finished
	withdrawn       string          // groups that the node was told to drop
	cleared         bool            // the node was told to discard its assignment from the federation log
}

// tap wraps an agent's stream. The caller must call end when the stream has ended.
func (f *federation) tap(node forestall.NodeID, stream forestallpb.AgentLink_ConnectServer) (_ forestallpb.AgentLink_ConnectServer, end func()) {
	t := &tap{AgentLink_ConnectServer: stream, f: f, node: node, tasks: map[string]bool{}}
	return t, func() {
		f.relay.mu.Lock()
		defer f.relay.mu.Unlock()
		if t.ended = true; f.relay.taps[node] == t {
			t.close()
			delete(f.relay.taps, node)
		}
	}
}

func (t *tap) forward(m *forestallpb.ConnectRequest) {
	if t.open {
		t.f.relay.send(&forestallpb.RelayRequest{Node: string(t.node), Message: m})
	}
}

func (t *tap) close() {
	t.forward(nil)
	t.open = false
}

func (t *tap) assign(as *forestallpb.Assignment) {
	t.f.local.replica.Agents.SendTo(t.node, &forestallpb.ConnectResponse{Item: &forestallpb.ConnectResponse_CrossSite{CrossSite: as}})
}

func (t *tap) Recv() (*forestallpb.ConnectRequest, error) {
	m, err := t.AgentLink_ConnectServer.Recv()
	s := t.f.local.node.State()
	if h := m.GetHello(); h != nil && t.hello == nil {
		t.f.noteInventory(t.node, h)
		t.f.reports.epochs.Store(t.node, h.GetEpochs())
		h.Holdings = slices.DeleteFunc(h.Holdings, func(x *forestallpb.Holding) bool { return s.Shares(forestall.GroupID(x.GetResource().GetGroup())) })
		t.hello = h
		return m, err
	}
	if err == nil && t.f.state().Federation().Rebuilding && t.f.inventoryOf(t.node) == nil {
		return nil, errInventoryNeeded
	}
	if f := s.Federation(); err != nil || f.Index == 0 || len(f.Unconfirmed) > 0 || !t.hello.GetFederates() {
		return m, err
	}
	t.f.relay.mu.Lock()
	defer t.f.relay.mu.Unlock()
	if update := m.GetTask(); t.tasks[update.GetId()] {
		if t.forward(m); update.GetDone() {
			delete(t.tasks, update.GetId())
		}
	}
	if r := m.GetReport(); r != nil && !t.ended {
		t.report(s, r)
	}
	return m, nil
}

// report moves the cross-site items of r to the relay.
func (t *tap) report(s fsm.State, r *forestallpb.Report) {
	foreign := func(id string) bool {
		_, own := s.Resource(forestall.ResourceID(id))
		return id != "" && !own && len(s.SharedGroups()) > 0
	}
	out := &forestallpb.Report{
		At:       r.GetAt(),
		Evidence: extract(&r.Evidence, func(e *forestallpb.Evidence) bool { return foreign(e.GetResource()) }),
		Observed: extract(&r.Observed, func(o *forestallpb.Observed) bool { return foreign(o.GetResource()) }),
		Routers:  extract(&r.Routers, func(st *forestallpb.RouterStatus) bool { return s.Shares(forestall.GroupID(st.GetGroup())) }),
	}
	out.ShuttingDown, out.StoppedByShutdown = r.GetShuttingDown(), r.GetStoppedByShutdown()
	t.f.reports.note(t.node, out.GetObserved())
	if !t.cleared && !t.open && len(s.Delegations()) > 0 { // it would replace an assumed group after its return
		t.cleared = true
		t.assign(&forestallpb.Assignment{FederationCa: []byte(bundlesOf(s.Federation()))})
	}
	if t.f.state().Federation().Rebuilding { // the log cannot yet tell a node what to keep
		return
	}
	t.connect(s)
	if idle := idleReport(out); idle == nil || !proto.Equal(idle, t.idle) {
		t.idle = idle
		t.forward(&forestallpb.ConnectRequest{Item: &forestallpb.ConnectRequest_Report{Report: out}})
	}
}

// connect opens or closes the node's session, depending on whether it is shared.
func (t *tap) connect(s fsm.State) {
	relay := &t.f.relay
	if relay.taps == nil {
		relay.taps = map[forestall.NodeID]*tap{}
	}
	if old := relay.taps[t.node]; old != nil && old != t {
		old.open, old.ended = false, true
	}
	relay.taps[t.node], t.reported = t, time.Now()
	n, _ := s.Node(t.node)
	published, _ := t.f.state().Node(t.node)
	if !slices.Contains(s.Federation().Environments, n.Environment) {
		// After a restore, the federation log may still have resources on the node.
		if t.close(); published.InstanceID != n.InstanceID && t.withdrawn != fmt.Sprint(s.SharedGroups()) {
			t.withdrawn = fmt.Sprint(s.SharedGroups())
			t.assign(&forestallpb.Assignment{CrossSite: sites.Retype[string](s.SharedGroups())})
		}
		return
	}
	if !t.open && relay.send != nil && published.InstanceID == n.InstanceID {
		t.open, t.idle, t.withdrawn = true, nil, ""
		t.forward(&forestallpb.ConnectRequest{Item: &forestallpb.ConnectRequest_Hello{Hello: &forestallpb.Hello{
			Node: string(t.node), Cluster: sites.LogName, InstanceId: n.InstanceID, Peer: t.hello.GetPeer(), BootId: t.hello.GetBootId(), Environment: string(published.Environment),
		}}})
	}
}

// Send adds the routing advice and the hand-overs of cross-site groups to acknowledgements.
func (t *tap) Send(m *forestallpb.ConnectResponse) error {
	if ack := m.GetAck(); ack != nil {
		t.f.relay.mu.Lock()
		if time.Since(t.acked) < relayTimeout {
			ack.Scores, ack.Near = slices.Concat(ack.Scores, t.ack.GetScores()), slices.Concat(ack.Near, t.ack.GetNear())
			ack.HandOvers, ack.FailedEndpoints = slices.Concat(ack.HandOvers, t.ack.GetHandOvers()), slices.Concat(ack.FailedEndpoints, t.ack.GetFailedEndpoints())
		}
		t.f.relay.mu.Unlock()
	}
	return t.AgentLink_ConnectServer.Send(m)
}

// idleReport returns r without its time if it has no observations, and otherwise nil.
func idleReport(r *forestallpb.Report) *forestallpb.ConnectRequest {
	if len(r.GetEvidence())+len(r.GetObserved()) > 0 || r.GetShuttingDown() {
		return nil
	}
	return &forestallpb.ConnectRequest{Item: &forestallpb.ConnectRequest_Report{Report: &forestallpb.Report{Routers: r.GetRouters()}}}
}

// extract removes the matching items from list and returns them.
func extract[T any](list *[]T, matches func(T) bool) (out []T) {
	*list = slices.DeleteFunc(*list, func(item T) bool {
		if !matches(item) {
			return false
		}
		out = append(out, item)
		return true
	})
	return out
}
