package server

import (
	"context"

	"google.golang.org/grpc"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/rpc"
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
