package consensus

import (
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
)

// errStalled is what raft gets for an append while the gate is shut.
var errStalled = errors.New("replication is suspended because the local log store has stalled")

// transport is raft's NetworkTransport with two guards: the stall gate, which
// stops a leader whose disk hangs from holding its followers, and the heartbeat
// filter (raft#695). What elects is asked again where an old connection was closed.
type transport struct {
	*raft.NetworkTransport
	dog    *watchdog
	disk   *diskWriter
	target func(raft.ServerID, raft.ServerAddress) raft.ServerAddress
	leader atomic.Pointer[sender] // see noteLeader
	raft   atomic.Pointer[raft.Raft]
	rpcs   chan raft.RPC
	done   chan struct{}
	once   sync.Once

	number atomic.Uint64 // of the newest append, or of the newest question who follows us

	mu         sync.Mutex // guards all below
	peers      map[raft.ServerID]contact
	rejections map[raft.ServerID]rejection
}

// contact is what a peer's newest answer to an append said.
type contact struct {
	at        time.Time
	took      uint64 // number of the newest append that it took from us as its leader
	term      uint64 // its current term
	lastIndex uint64 // in its log
}

var (
	_ raft.Transport   = (*transport)(nil)
	_ raft.WithPreVote = (*transport)(nil)
	_ raft.WithClose   = (*transport)(nil)
)

func newTransport(cfg Config, dog *watchdog, disk *diskWriter, logger hclogger) *transport {
	t := &transport{
		NetworkTransport: raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
			Stream: cfg.Stream, MaxPool: transportPool, Timeout: transportTimeout, MaxRPCsInFlight: maxInFlight, Logger: logger,
		}),
		dog: dog, rpcs: make(chan raft.RPC), done: make(chan struct{}), peers: map[raft.ServerID]contact{},
		disk: disk, target: cfg.target, rejections: map[raft.ServerID]rejection{},
	}
	go t.forward()
	return t
}

// follow tells the transport whose state the heartbeat filter looks at. Until
// then all heartbeats go through the main queue.
func (t *transport) follow(r *raft.Raft) { t.raft.Store(r) }

// forward moves requests to the queue that the heartbeat filter also feeds. It
// ends with Close.
func (t *transport) forward() {
	for {
		select {
		case rpc := <-t.NetworkTransport.Consumer():
			t.enqueue(rpc)
		case <-t.done:
			return
		}
	}
}

// enqueue hands raft a request. An append says how far the leader has committed
// when it is sent, but how much it brings is decided before, and so long ago if
// the peer did not answer for a while. Raft would commit that far in what this
// server has, whoever wrote it; only up to the end of the append is it proven to
// be the leader's (Ongaro's thesis, figure 3.1, AppendEntries, rule 5).
func (t *transport) enqueue(rpc raft.RPC) {
	switch c := rpc.Command.(type) {
	case *raft.AppendEntriesRequest:
		c.LeaderCommitIndex = min(c.LeaderCommitIndex, c.PrevLogEntry+uint64(len(c.Entries)))
	case *raft.RequestVoteRequest:
		nameCandidate(c)
	case *raft.InstallSnapshotRequest:
		if t.holds(c) {
			_, err := io.Copy(io.Discard, rpc.Reader)
			rpc.Respond(&raft.InstallSnapshotResponse{RPCHeader: c.RPCHeader, Term: c.Term, Success: true}, err)
			return
		}
	}
	t.give(rpc)
}

// give passes a request to raft's main loop, or rejects it while that waits for the disk.
func (t *transport) give(rpc raft.RPC) {
	for {
		failing, err := t.disk.state()
		if err != nil {
			rpc.Respond(nil, fmt.Errorf("%s%w", writeErrorPrefix, err))
			return
		}
		select {
		case t.rpcs <- rpc:
			return
		case <-t.done:
			rpc.Respond(nil, raft.ErrTransportShutdown)
			return
		case <-failing:
		}
	}
}

// holds reports whether all that a snapshot has is committed here. Raft would take the
// state back to it: one that was long under way comes after what followed it. It is
// asked after a heartbeat of the same leader, when raft is done with what came before.
func (t *transport) holds(c *raft.InstallSnapshotRequest) bool {
	r := t.raft.Load()
	if r == nil {
		return false
	}
	answer := make(chan raft.RPCResponse, 1)
	t.give(raft.RPC{Command: &raft.AppendEntriesRequest{RPCHeader: c.RPCHeader, Term: c.Term}, RespChan: answer})
	select {
	case a := <-answer:
		took, ok := a.Response.(*raft.AppendEntriesResponse)
		return ok && took.Success && c.LastLogIndex <= max(r.CommitIndex(), r.AppliedIndex())
	case <-t.done:
		return false
	}
}

// Consumer returns the channel from which raft's main loop receives RPCs.
func (t *transport) Consumer() <-chan raft.RPC { return t.rpcs }

// SetHeartbeatHandler installs raft's heartbeat fast path, which runs concurrently
// with the main loop. Only current-term heartbeats received as a follower use it. Any
// other heartbeat could change the term while an entry is being stored, giving the
// entry a wrong term (hashicorp/raft#695), so it goes through the main loop.
func (t *transport) SetHeartbeatHandler(fast func(raft.RPC)) {
	t.NetworkTransport.SetHeartbeatHandler(func(rpc raft.RPC) {
		hb, ok := rpc.Command.(*raft.AppendEntriesRequest)
		if ok {
			t.noteLeader(hb)
		}
		if r := t.raft.Load(); ok && r != nil && r.State() == raft.Follower && hb.Term == r.CurrentTerm() {
			fast(rpc)
			return
		}
		t.enqueue(rpc)
	})
}

// AppendEntries sends entries or a heartbeat, unless the log store has stalled.
func (t *transport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if t.dog.shut() {
		return errStalled
	}
	number := t.number.Add(1)
	err := t.NetworkTransport.AppendEntries(id, t.target(id, to), req, resp)
	t.noteWrite(id, resp.Success && req.PrevLogEntry+uint64(len(req.Entries)) > 0, err) // a heartbeat needs no disk
	if err != nil {
		return err
	}
	t.mu.Lock()
	c := contact{at: time.Now(), took: t.peers[id].took, term: resp.Term, lastIndex: resp.LastLog}
	if resp.Term == req.Term {
		c.took = max(c.took, number)
	}
	t.peers[id] = c
	t.mu.Unlock()
	return nil
}

// InstallSnapshot sends a snapshot, unless the log store has stalled. Followers would
// count it as contact with a working leader.
func (t *transport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	if t.dog.shut() {
		return errStalled
	}
	err := t.NetworkTransport.InstallSnapshot(id, t.target(id, to), req, resp, data)
	t.noteWrite(id, resp.Success, err)
	return err
}

// AppendEntriesPipeline opens a pipeline that also stops during a stall. When
// maxInFlight exceeds 1, a pipeline sends an empty append every CommitTimeout, so
// blocking AppendEntries alone is not enough.
func (t *transport) AppendEntriesPipeline(id raft.ServerID, to raft.ServerAddress) (raft.AppendPipeline, error) {
	if t.dog.shut() {
		return nil, errStalled
	}
	p, err := t.NetworkTransport.AppendEntriesPipeline(id, t.target(id, to))
	if err != nil {
		return nil, err // as it is: raft compares it
	}
	return gatedPipeline{p, t.dog}, nil
}

type gatedPipeline struct {
	raft.AppendPipeline
	dog *watchdog
}

func (p gatedPipeline) AppendEntries(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	if p.dog.shut() {
		return nil, errStalled
	}
	return p.AppendPipeline.AppendEntries(req, resp)
}

// afresh calls again while a connection from the pool turns out to be closed: by a
// peer that was restarted long ago. Without, an election waits for another time-out.
func afresh(call func() error) (err error) {
	for range transportPool + 1 {
		if err = call(); !slices.ContainsFunc([]error{io.EOF, net.ErrClosed, syscall.EPIPE, syscall.ECONNRESET}, func(closed error) bool { return errors.Is(err, closed) }) {
			break
		}
	}
	return err
}

// RequestVote requests a vote. It is safe to retry.
func (t *transport) RequestVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	return afresh(func() error { return t.NetworkTransport.RequestVote(id, t.target(id, to), req, resp) })
}

// RequestPreVote asks whether a peer would grant its vote.
func (t *transport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return afresh(func() error { return t.NetworkTransport.RequestPreVote(id, t.target(id, to), req, resp) })
}

// TimeoutNow asks a peer to start an election.
func (t *transport) TimeoutNow(id raft.ServerID, to raft.ServerAddress, req *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return afresh(func() error { return t.NetworkTransport.TimeoutNow(id, t.target(id, to), req, resp) })
}

// contact is the newest answer of a peer; false if it never gave one.
func (t *transport) contact(id raft.ServerID) (contact, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	c, ok := t.peers[id]
	return c, ok
}

// successor is the voter with the newest log among those heard within recent;
// the first by id of equals.
func (t *transport) successor(voters []raft.Server, recent time.Duration) (raft.ServerID, raft.ServerAddress, bool) {
	var best raft.Server
	newest, found := contact{}, false
	for _, v := range voters {
		c, ok := t.contact(v.ID)
		if _, failing := t.rejection(v.ID); !ok || failing || time.Since(c.at) > recent {
			continue
		}
		if !found || c.lastIndex > newest.lastIndex || c.lastIndex == newest.lastIndex && v.ID < best.ID {
			best, newest, found = v, c, true
		}
	}
	return best.ID, best.Address, found
}

// takeOver sends TimeoutNow, past the gate.
func (t *transport) takeOver(self, id raft.ServerID, to raft.ServerAddress) error {
	req := raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{
		ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(self), Addr: t.EncodePeer(self, t.LocalAddr()),
	}}
	if err := t.TimeoutNow(id, to, &req, &raft.TimeoutNowResponse{}); err != nil {
		return fmt.Errorf("tell %s to take over: %w", id, err)
	}
	return nil
}

// Close closes the stream layer and every connection: raft's own Shutdown
// leaves them open, and peers would wait 5 s for time-outs.
func (t *transport) Close() error {
	t.once.Do(func() {
		close(t.done)
		_ = t.NetworkTransport.Close()
		t.NetworkTransport.CloseStreams()
	})
	return nil
}
