// Package agentlink is the leader's end of the agents' streams. It stores their reports,
// and sends them assignments, tasks and routing advice.
package agentlink

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/forecasts"
	"github.com/forestall/forestall/server/reconcile"
)

// Hub is the leader's end of the evidence streams: one session per node.
type Hub struct {
	log     *slog.Logger
	seen    *evidence.Store
	wake    func()
	servers func() []string // addresses of all there are

	// KeyGeneration returns the generation of the keys that agents should have. It is nil if
	// they get no keys.
	KeyGeneration func() uint64
	// ValidEpochs is nil if agents must check each epoch with Renew.
	ValidEpochs func(context.Context, []forestall.GroupID) []*forestallpb.ValidEpoch
	// Forecasts holds the long-term forecasts that agents have reported.
	Forecasts forecasts.Store

	assigner reconcile.Assigner // used only by Assign
	losses   evidence.Losses    // used only by Assign
	// ingesting limits how many routine reports are processed at once. This leaves CPU time
	// for lease renewals and failovers, and slows agents down through flow control.
	ingesting chan struct{}

	mu       sync.Mutex // guards all below
	term     uint64     // that we lead; 0: we do not
	sessions map[forestall.NodeID]*session
	assigned uint64                      // state index of the newest assignment
	named    []string                    // servers in it
	refused  map[forestall.NodeID]string // why an agent was turned away last, in this term
	since    time.Time                   // of term
	callers  map[forestall.GroupID]*callers
}

// session is one connected agent. out is bounded: an agent that does not read
// is cut off and comes back for the whole assignment.
type session struct {
	node    forestall.NodeID
	key     string // that it proved to have
	term    uint64 // of the leadership that it reports to
	out     chan *forestallpb.ConnectResponse
	gone    chan struct{}
	last    reconcile.Assignment        // the assignment that was sent last
	servers []string                    // the server addresses that were sent with it
	sent    map[forestall.TaskID]*order // that the leader waits for
	version string                      // the agent's release
	peer    string                      // where other agents ask it, as it says
	// keeps: it can be told to leave a group as it is, which earlier releases cannot.
	keeps bool
	skew  atomic.Int64 // nanoseconds added to the agent's timestamps
	// deltas is true if the agent accepts assignment deltas.
	deltas bool
	// keys and rootWorkloads are from the latest report.
	keys          atomic.Uint64
	rootWorkloads atomic.Bool
	// epochsAt and confirming belong to confirmEpochs.
	epochsAt   time.Time
	confirming atomic.Bool
}

// NewHub returns a hub without sessions. wake requests a reconcile pass, and servers returns
// the addresses that agents should use.
func NewHub(seen *evidence.Store, wake func(), servers func() []string, log *slog.Logger) *Hub {
	return &Hub{ingesting: make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2)), seen: seen, wake: wake, servers: servers, log: log, sessions: map[forestall.NodeID]*session{}, callers: map[forestall.GroupID]*callers{}}
}

// Lead opens the door for a term; 0 shuts it, and every session is told to go
// elsewhere.
func (a *Hub) Lead(term uint64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.term = term
	a.assigned = 0
	a.refused = map[forestall.NodeID]string{}
	a.since, a.callers = time.Now(), map[forestall.GroupID]*callers{}
	if term == 0 {
		for _, s := range a.sessions {
			a.drop(s)
		}
	}
}

// drop ends a session; mu is held.
func (a *Hub) drop(s *session) {
	if a.sessions[s.node] == s {
		delete(a.sessions, s.node)
		a.seen.Connected(s.node, false, time.Now().UTC())
	}
	select {
	case <-s.gone:
	default:
		close(s.gone)
	}
}

// Connected reports whether a node has a session.
func (a *Hub) Connected(n forestall.NodeID) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.sessions[n] != nil
}

// Serve answers one agent's stream until it ends. node and key are from the
// certificate; admit refuses it, by what it says first.
func (a *Hub) Serve(node forestall.NodeID, key string, s func() fsm.State, admit func(*forestallpb.Hello) error, stream forestallpb.AgentLink_ConnectServer) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	hello := first.GetHello()
	if hello == nil {
		return status.Error(codes.InvalidArgument, "the first message must be hello")
	}
	if err := admit(hello); err != nil {
		return err
	}
	me := &session{node: node, key: key, peer: hello.GetPeer(), version: fmt.Sprintf("%.128s", hello.GetVersion()), keeps: hello.GetEnvironment() != "", deltas: hello.GetDeltas(), out: make(chan *forestallpb.ConnectResponse, 256), gone: make(chan struct{}), sent: map[forestall.TaskID]*order{}}
	a.mu.Lock()
	if a.term == 0 {
		a.mu.Unlock()
		return convert.Status(forestall.ErrNotLeader).Err()
	}
	if old := a.sessions[node]; old != nil {
		a.drop(old)
	}
	a.sessions[node] = me
	me.term = a.term
	a.assigned = 0
	a.mu.Unlock()
	a.seen.Connected(node, true, time.Now().UTC())
	a.log.Info("agent connected", "node", node)
	a.wake()
	defer func() {
		a.mu.Lock()
		a.drop(me)
		a.mu.Unlock()
		a.log.Info("agent disconnected", "node", node)
	}()
	received := make(chan error, 1)
	go func() { received <- a.receive(me, s, stream) }() // ends with the stream, which ends when serve returns
	for {
		select {
		case err := <-received:
			if err == io.EOF {
				return nil
			}
			return err
		case <-me.gone:
			return convert.Status(forestall.ErrNotLeader).Err()
		case <-stream.Context().Done():
			return stream.Context().Err()
		case m := <-me.out:
			if err := stream.Send(m); err != nil {
				return err
			}
		}
	}
}

// Version returns the release of a connected agent, or "".
func (a *Hub) Version(node forestall.NodeID) string {
	a.mu.Lock()
	defer a.mu.Unlock()
	if s := a.sessions[node]; s != nil {
		return s.version
	}
	return ""
}

// NoteRejection reports that an agent is turned away for another reason than the last
// time: it comes back each second.
func (a *Hub) NoteRejection(node forestall.NodeID, why error) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.term == 0 || a.refused[node] == why.Error() {
		return false
	}
	a.refused[node] = why.Error()
	return true
}

// send queues m, or cuts the session off when its queue is full.
func (a *Hub) send(s *session, m *forestallpb.ConnectResponse) {
	select {
	case s.out <- m:
	default:
		a.log.Warn("disconnecting an agent that is not reading its stream", "node", s.node)
		a.mu.Lock()
		a.drop(s)
		a.mu.Unlock()
	}
}

// Peers returns the peer address reported by each connected agent.
func (a *Hub) Peers() map[forestall.NodeID]string {
	a.mu.Lock()
	defer a.mu.Unlock()
	all := make(map[forestall.NodeID]string, len(a.sessions))
	for n, s := range a.sessions {
		all[n] = s.peer
	}
	return all
}

// noteKeys records the security state in an agent's report, and returns the generation
// of the keys that the agent should have.
func (a *Hub) noteKeys(me *session, r *forestallpb.Report) uint64 {
	me.keys.Store(r.GetKeysVersion())
	me.rootWorkloads.Store(r.GetRootWorkloads())
	if a.KeyGeneration == nil {
		return 0
	}
	return a.KeyGeneration()
}

// SecurityOf returns what a node last reported, or zero values if it is not connected.
func (a *Hub) SecurityOf(n forestall.NodeID) (generation uint64, rootWorkloads bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if me := a.sessions[n]; me != nil {
		return me.keys.Load(), me.rootWorkloads.Load()
	}
	return 0, false
}

// SendTo queues m for a node's agent, if it is connected.
func (a *Hub) SendTo(node forestall.NodeID, m *forestallpb.ConnectResponse) {
	a.mu.Lock()
	s := a.sessions[node]
	a.mu.Unlock()
	if s != nil {
		a.send(s, m)
	}
}
