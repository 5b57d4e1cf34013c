package server

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"time"

	"google.golang.org/grpc"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
)

// backend is what the API is made of: reads of the newest state, and writes as
// proposals. It implements rpc.Backend.
type backend struct{ *Server }

var _ rpc.Backend = backend{}

// Serves returns an error if this server was removed from the cluster.
func (b backend) Serves() error { return b.serves() }

func (b backend) Revoked(c rpc.Caller) bool { return b.revoked(c) }

// Read returns the state at the requested consistency level.
func (b backend) Read(ctx context.Context, c rpc.Consistency) (rpc.State, error) {
	return b.node.Read(ctx, string(c))
}

// change proposes commands for a caller and returns the state after them. With
// ValidateOnly the same Apply runs on a copy: no second set of checks.
func (b backend) change(ctx context.Context, w rpc.Write, commands ...fsm.Command) (fsm.State, error) {
	if err := b.node.State().MayWrite(commands...); err != nil {
		return fsm.State{}, err
	}
	req := fsm.Request{ID: w.RequestID, Actor: w.Caller.Name, Commands: commands}
	if w.ValidateOnly {
		s, err := b.node.Read(ctx, consensus.Default)
		if err != nil {
			return s, err
		}
		req.ID = ""
		after, results, _ := s.Apply(s.Index()+1, fsm.Entry{At: time.Now().UTC(), Requests: []fsm.Request{req}})
		return after, results[0].Err
	}
	res, err := b.node.Propose(ctx, req)
	if err != nil {
		return fsm.State{}, err
	}
	b.wakeUp()
	return b.node.State(), res.Err
}

// refuse puts err in the log as what the caller was refused, and returns it. What
// is only asked about is no order.
func (b backend) refuse(ctx context.Context, w rpc.Write, err error) error {
	if !w.ValidateOnly {
		b.noteRefusal(ctx, w.Caller.Name, err.Error())
	}
	return err
}

// LeaderConn returns the connection for forwarding requests to the leader.
func (b backend) LeaderConn(context.Context) (grpc.ClientConnInterface, bool, error) {
	id, addr := b.node.Leader()
	switch {
	case id == "":
		return nil, false, forestall.ErrNoLeader
	case id == b.cfg.ID:
		return nil, true, nil
	}
	conn, err := b.peers.Conn(addr)
	return conn, false, err
}

// token is n random bytes, in hexadecimal.
func token(n int) string {
	b := make([]byte, n)
	if _, err := rand.Read(b); err != nil {
		panic(errors.Join(errors.New("server: cannot read random bytes"), err))
	}
	return hex.EncodeToString(b)
}
