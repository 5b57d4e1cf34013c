// Package relay connects a datacenter's agents to the leader of the federation log,
// through one stream between the two leaders.
package relay

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/server/fsm"
)

const (
	queueSize = 8192            // messages; a relay that falls further behind is reopened
	Timeout   = 3 * time.Second // without a heartbeat, or without a report from an agent
)

// Observer receives the agents' reports about cross-site groups.
type Observer interface {
	// Hello is called with an agent's first message, before its cross-site part is removed.
	Hello(forestall.NodeID, *forestallpb.Hello)
	Observed(forestall.NodeID, []*forestallpb.Observed)
	// HasInventory reports whether a node's inventory is known for the current generation of the log.
	HasInventory(forestall.NodeID) bool
}

// Config holds the inputs of a Relay.
type Config struct {
	// Local and Log return the datacenter's state, and its copy of the federation log.
	Local, Log func() fsm.State
	// SendTo queues a message for a connected agent.
	SendTo   func(forestall.NodeID, *forestallpb.ConnectResponse)
	Observer Observer
	Signer   Signer
	Logger   *slog.Logger
}

// Relay passes the agents' reports about cross-site groups to the leader of the federation
// log, and its assignments and tasks back. It runs on the local leader. An idle agent's
// unchanged reports are not sent, because the heartbeat replaces them.
type Relay struct {
	Config

	receipts sync.Map // by node: its latest receipt of the federation log

	mu   sync.Mutex // guards all below, and the fields of each tap
	taps map[forestall.NodeID]*tap
	send func(*forestallpb.RelayRequest) // nil while there is no link
	// received is the time of the federation leader's latest message. since is the time of its
	// first message after the latest gap.
	since, received time.Time
}

// Contact returns when the leader last sent a message, and since when it has done so without a gap.
func (r *Relay) Contact() (since, last time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.since, r.received
}

// Reopen starts new sessions, in which the leader sends each node its whole assignment.
func (r *Relay) Reopen() {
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
		if time.Since(*heard.Load()) > Timeout {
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

// Run relays over conn until the link fails, the trust bundles change, or wanted returns false.
func (r *Relay) Run(ctx context.Context, conn grpc.ClientConnInterface, wanted func() bool) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	slow := time.AfterFunc(Timeout, cancel)
	stream, err := forestallpb.NewFederationLinkClient(conn).Relay(ctx)
	if slow.Stop(); err != nil {
		return err
	}
	stream.Context() // disables gRPC's transparent retry, which would block Send until it has reconnected
	out := make(chan *forestallpb.RelayRequest, queueSize)
	r.setLink(func(m *forestallpb.RelayRequest) {
		select {
		case out <- m:
		default:
			cancel()
		}
	})
	defer r.setLink(nil)
	bundles := bundlesOf(r.Local().Federation())
	return exchange(ctx, stream.Send, stream.Recv, out,
		func() bool { return wanted() && bundlesOf(r.Local().Federation()) == bundles },
		func(m *forestallpb.RelayResponse) { r.deliver(ctx, m, bundles) })
}

func bundlesOf(r fsm.Federation) (all string) {
	for _, d := range r.Datacenters {
		if !d.Witness {
			all += d.CA
		}
	}
	return all
}

func (r *Relay) setLink(send func(*forestallpb.RelayRequest)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.send = send
	for _, t := range r.taps {
		t.open = false
	}
}

// Relays reports whether a node has a session with the leader of the federation log.
func (r *Relay) Relays(node forestall.NodeID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.taps[node] != nil && r.taps[node].open
}

// deliver passes a message from the leader of the federation log to its agent. Only shared
// nodes have a session, and they get tasks only for groups whose names are reserved here.
func (r *Relay) deliver(ctx context.Context, response *forestallpb.RelayResponse, bundles string) {
	m, state := response.GetMessage(), r.Local
	group := forestall.GroupID(m.GetTask().GetGroup())
	for wait := 0; group != "" && !state().Shares(group) && wait < 25; wait++ { // a new group's name is about to be reserved
		backoff.Sleep(ctx, 20*time.Millisecond)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.received) > Timeout {
		r.since = time.Now()
	}
	r.received = time.Now()
	switch t := r.taps[forestall.NodeID(response.GetNode())]; {
	case response.GetNode() == "":
		for _, t := range r.taps {
			if time.Since(t.reported) > Timeout {
				t.close()
			}
		}
	case t == nil || !t.open:
	case m == nil:
		t.open = false
	case m.GetAck() != nil:
		t.ack, t.acked, t.established = m.GetAck(), time.Now(), true
		r.keepReceipt(t.node, t.ack.GetReceipt())
	case m.GetAssignment() != nil:
		as := m.GetAssignment()
		r.keepReceipt(t.node, as.GetReceipt())
		as.FederationCa, as.Datacenter, as.Receipt = []byte(bundles), state().DatacenterName(), nil
		as.CrossSite = slices.DeleteFunc(as.CrossSite, func(id string) bool { _, own := state().Group(forestall.GroupID(id)); return own })
		t.assign(as)
	case state().Shares(group):
		if res, own := state().Resource(forestall.ResourceID(m.GetTask().GetResource())); own {
			r.Logger.Error("rejected a cross-site task for a resource of a local group", "group", group, "resource", res.ID)
			return
		}
		t.tasks[m.GetTask().GetId()] = true
		r.SendTo(t.node, m)
	}
}
