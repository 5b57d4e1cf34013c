package server

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"runtime"
	"slices"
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
	"github.com/forestall/forestall/server/internal/keyring"
	"github.com/forestall/forestall/server/reconcile"
)

// agents is the leader's end of the evidence streams: one session per node.
type agents struct {
	log     *slog.Logger
	seen    *evidence.Store
	wake    func()
	servers func() []string     // addresses of all there are
	keys    func() keyring.Ring // nil means that agents get no keys
	// validEpochs is nil if agents must check each epoch with Renew.
	validEpochs func(context.Context, []forestall.GroupID) []*forestallpb.ValidEpoch

	forecasts forecasts.Store
	assigner  reconcile.Assigner // used only by Assign
	losses    evidence.Losses    // used only by Assign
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

// againAfter is how long an agent may say nothing of a task before it is asked
// once more: its own queue may have been full. To be asked twice changes nothing
// for an agent that has the task.
const againAfter = 5 * time.Second

// order is a task that was sent on a session.
type order struct {
	at     time.Time // last
	heard  bool      // the agent spoke of it: it will speak again
	wanted time.Time // when the leader asked for it last
	group  forestall.GroupID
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

func newAgents(seen *evidence.Store, wake func(), servers func() []string, log *slog.Logger) *agents {
	return &agents{ingesting: make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2)), seen: seen, wake: wake, servers: servers, log: log, sessions: map[forestall.NodeID]*session{}, callers: map[forestall.GroupID]*callers{}}
}

// lead opens the door for a term; 0 shuts it, and every session is told to go
// elsewhere.
func (a *agents) lead(term uint64) {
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
func (a *agents) drop(s *session) {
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

func (a *agents) Connected(n forestall.NodeID) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.sessions[n] != nil
}

// serve answers one agent's stream until it ends. node and key are from the
// certificate; admit refuses it, by what it says first.
func (a *agents) serve(node forestall.NodeID, key string, s func() fsm.State, admit func(*forestallpb.Hello) error, stream forestallpb.AgentLink_ConnectServer) error {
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

// version returns the release of a connected agent, or "".
func (a *agents) version(node forestall.NodeID) string {
	a.mu.Lock()
	defer a.mu.Unlock()
	if s := a.sessions[node]; s != nil {
		return s.version
	}
	return ""
}

// news reports that an agent is turned away for another reason than the last
// time: it comes back each second.
func (a *agents) news(node forestall.NodeID, why error) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.term == 0 || a.refused[node] == why.Error() {
		return false
	}
	a.refused[node] = why.Error()
	return true
}

// admit refuses strangers: a node that was removed (its certificate says that it
// had joined), another cluster's agent, and a second host under a known name.
// What they lack they are not told.
func (a *agents) admit(node forestall.NodeID, key string, h *forestallpb.Hello, s fsm.State) error {
	n, err := speaksFor(s, node, key)
	switch {
	case forestall.NodeID(h.GetNode()) != node:
		return status.Errorf(codes.PermissionDenied, "the hello message is from node %q, but the certificate was issued to %q", h.GetNode(), node)
	case h.GetCluster() != s.ClusterID():
		return status.Errorf(codes.PermissionDenied, "the agent belongs to cluster %q, but this is cluster %q", h.GetCluster(), s.ClusterID())
	case err != nil:
		return err
	case n.InstanceID != h.GetInstanceId():
		return status.Errorf(codes.PermissionDenied, "node %q is registered with another data directory; remove the node first, or restore its directory", node)
	}
	return nil
}

// speaksFor returns the node if key is the one that it joined with
// (docs/adr/0058): its name is also in the certificate of a host that was removed
// before another joined under it.
func speaksFor(s fsm.State, node forestall.NodeID, key string) (forestall.Node, error) {
	n, ok := s.Node(node)
	switch {
	case !ok:
		return n, fmt.Errorf("node %q was removed from the cluster: %w: join again with a new token (forestall token create)", node, forestall.ErrPermissionDenied)
	case n.Key != "" && n.Key != key:
		return n, fmt.Errorf("node %q has since joined with another key: %w: stop this agent, or empty its tls directory and join with a new token and a different name", node, forestall.ErrPermissionDenied)
	}
	return n, nil
}

func (a *agents) receive(me *session, s func() fsm.State, stream forestallpb.AgentLink_ConnectServer) error {
	var clock clock
	var before heard
	endpoints := endpointWatch{reporting: func(n forestall.NodeID) bool { seen, _ := a.seen.Node(n, time.Now()); return seen.Connected }}
	warned := false
	for {
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		switch m := m.GetItem().(type) {
		case *forestallpb.ConnectRequest_Report:
			r := m.Report
			now := time.Now().UTC()
			routine := !slices.ContainsFunc(r.GetEvidence(), (*forestallpb.Evidence).GetHard)
			if routine {
				a.ingesting <- struct{}{}
			}
			evs, obs, off := clock.read(r, now)
			me.skew.Store(int64(off))
			if off != 0 && !warned && len(clock.ahead) == remembered { // with fewer reports, a delay looks like skew
				warned = true
				a.log.Warn("agent clock is skewed; using server time for its reports", "node", me.node, "reason", off.Round(time.Millisecond).String())
			}
			var routers []forestall.RouterStatus
			for _, st := range r.GetRouters() {
				routers = append(routers, convert.FromRouterStatus(st))
			}
			if h := r.GetHost(); h != nil {
				a.seen.ReportHost(me.node, convert.FromHostReport(h))
			}
			if r.GetForecasts() != nil {
				a.forecasts.Put(me.node, r.GetForecasts(), r.GetAt().AsTime(), now)
			}
			handOvers := a.handOvers(s(), me.node, r, now) // first, so that no pass sees a stopped resource without its cause
			a.seen.Report(me.node, now, evs, obs, routers)
			if routine {
				<-a.ingesting
			}
			a.send(me, &forestallpb.ConnectResponse{Item: &forestallpb.ConnectResponse_Ack{Ack: &forestallpb.ReportAck{Seq: r.GetSeq(), Term: me.term, Nodes: uint32(s().NodeCount()), KeysVersion: a.noteKeys(me, r), Scores: a.scores(s(), routers, now), Near: a.near(s(), me.node, routers, now), HandOvers: handOvers, FailedEndpoints: endpoints.failed(s(), routers, now)}}})
			a.confirmEpochs(stream.Context(), me, s(), r.GetSeq(), routers)
			news := before.hear(s(), r.GetAssignment(), obs, routers)
			if news {
				a.seen.MarkUrgent(operating(s(), me.node, routers)...)
			}
			if news || !routine {
				a.wake()
			}
		case *forestallpb.ConnectRequest_Task:
			res := convert.FromTaskUpdate(m.Task)
			group := a.heard(me, res.ID)
			a.seen.TaskResult(me.node, res)
			if res.Done {
				a.seen.MarkUrgent(group)
				a.wake()
			}
		default:
			return status.Error(codes.InvalidArgument, "hello must be sent only once, as the first message")
		}
	}
}

// operating returns the groups with a running operation that a node hosts or routes.
func operating(s fsm.State, node forestall.NodeID, routers []forestall.RouterStatus) (groups []forestall.GroupID) {
	for _, r := range s.ResourcesOn(node) {
		groups = append(groups, r.Group)
	}
	for _, st := range routers {
		groups = append(groups, st.Group)
	}
	return slices.DeleteFunc(groups, func(id forestall.GroupID) bool {
		g, _ := s.Group(id)
		return g.Operation == ""
	})
}

// heard is what an agent's last report said of all that an operation can wait
// for. The zero value has heard nothing.
type heard struct {
	applied uint64                        // the assignment in force
	routes  map[forestall.GroupID]uint64  // versions in force
	open    int                           // sessions at work
	seen    map[forestall.ResourceID]told // own resources
}

// told is what of an observation lets an operation go on.
type told struct {
	running, address string
	ready            bool
	replayed         forestall.Position
}

// hear takes a report and says whether it is news to an operation: an assignment
// or a route came into force, the last session came to rest, or a resource of a
// group with an operation is not as it was. Evidence is not: it is scored by the
// second. So the leader is woken at most once a report, which agents send once a
// second and when something of this changed.
func (h *heard) hear(s fsm.State, applied uint64, observed []forestall.Observed, routers []forestall.RouterStatus) bool {
	next := heard{applied: applied, routes: map[forestall.GroupID]uint64{}, open: atWork(routers), seen: h.seen}
	for _, st := range routers {
		next.routes[st.Group] = st.Version
	}
	if next.seen == nil {
		next.seen = map[forestall.ResourceID]told{}
	}
	news := applied != h.applied || next.open == 0 && h.open > 0 || !maps.Equal(next.routes, h.routes)
	for _, o := range observed {
		now := told{running: o.Running, address: o.Address, ready: o.Ready}
		if o.Data != nil {
			now.replayed = o.Data.Replayed
		}
		if was, ok := next.seen[o.Resource]; ok && was == now {
			continue
		}
		res, known := s.Resource(o.Resource)
		if !known { // nor is it kept
			continue
		}
		g, _ := s.Group(res.Group)
		news = news || g.Operation != "" && now != next.seen[o.Resource]
		next.seen[o.Resource] = now
	}
	if applied != h.applied {
		maps.DeleteFunc(next.seen, func(id forestall.ResourceID, _ told) bool { _, known := s.Resource(id); return !known })
	}
	*h = next
	return news
}

// atWork is how many sessions are at work through a router.
func atWork(routers []forestall.RouterStatus) (n int) {
	for _, st := range routers {
		for _, e := range st.Endpoints {
			n += e.Open
		}
	}
	return n
}

// send queues m, or cuts the session off when its queue is full.
func (a *agents) send(s *session, m *forestallpb.ConnectResponse) {
	select {
	case s.out <- m:
	default:
		a.log.Warn("disconnecting an agent that is not reading its stream", "node", s.node)
		a.mu.Lock()
		a.drop(s)
		a.mu.Unlock()
	}
}

// Order sends task t to its node and resends it until the agent reports on it. An
// agent that reconnects receives the task again and responds from its journal.
func (a *agents) Order(s fsm.State, t forestall.Task, now time.Time) {
	a.mu.Lock()
	me := a.sessions[t.Node]
	if me == nil || !me.due(t.ID, now) {
		a.mu.Unlock()
		return
	}
	me.sent[t.ID].group = t.Group
	a.mu.Unlock()
	if g, ok := s.Group(t.Group); ok {
		r, _ := s.Resource(t.Resource)
		t.Spec = specJSON(g.Spec.For(r))
	}
	a.send(me, &forestallpb.ConnectResponse{Item: &forestallpb.ConnectResponse_Task{Task: convert.Task(t)}})
}

// due reports whether a task is to be sent now, and notes that it is; the mutex
// is held.
func (s *session) due(id forestall.TaskID, now time.Time) bool {
	o := s.sent[id]
	if o == nil {
		maps.DeleteFunc(s.sent, func(_ forestall.TaskID, o *order) bool { return now.Sub(o.wanted) > time.Minute }) // over, one way or another
		s.sent[id] = &order{at: now, wanted: now}
		return true
	}
	o.wanted = now
	if o.heard || now.Sub(o.at) < againAfter {
		return false
	}
	o.at = now
	return true
}

// heard notes that the agent spoke of a task, and returns the task's group.
func (a *agents) heard(s *session, id forestall.TaskID) (group forestall.GroupID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if o := s.sent[id]; o != nil {
		o.heard, group = true, o.group
	}
	return group
}

func specJSON(spec forestall.GroupSpec) json.RawMessage {
	b, err := json.Marshal(spec.WithDefaults())
	if err != nil {
		panic(fmt.Sprintf("server: spec of %s does not marshal: %v", spec.ID, err)) // it came from JSON
	}
	return b
}

// scores are the Failure Scores that call for something, of the endpoints that a
// node's routers may avoid.
func (a *agents) scores(s fsm.State, routers []forestall.RouterStatus, now time.Time) (out []*forestallpb.EndpointScore) {
	for _, st := range routers {
		g, ok := s.Group(st.Group)
		if !ok || len(g.Route.Endpoints) < 2 || !reconcile.Adaptive(s, g) {
			continue
		}
		clear := float64(g.Spec.WithDefaults().Policy.Clear)
		for _, e := range g.Route.Endpoints {
			if sc, known := a.seen.Score(e.Resource, now); known && !sc.Stale && sc.Cause != forestall.CauseSensor && sc.Percent > clear {
				out = append(out, &forestallpb.EndpointScore{Resource: string(e.Resource), Percent: sc.Percent})
			}
		}
	}
	return out
}
