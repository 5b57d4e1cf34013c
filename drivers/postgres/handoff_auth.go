package postgres

import (
	"context"
	"crypto/tls"
	"net"

	"github.com/forestall/forestall/drivers/internal/peerauth"
)

const handoffProtocol = "forestall-wal/1"

// handoffKey derives the authentication key for a WAL handoff from the server's own password
// file, so that a failover does not depend on password_command. The salt includes the system
// identifier, so a standby cannot fetch the WAL of another database cluster.
func handoffKey(p resourceDir) (*peerauth.Key, error) {
	secret, err := readInside(p.Run(), passFile)
	if err != nil {
		return nil, err
	}
	system, _, err := p.controlHeader()
	if err != nil {
		return nil, err
	}
	return peerauth.NewKey(handoffProtocol, string(secret), system)
}

func newHandoffServer(p resourceDir) (*peerauth.Server, error) {
	key, err := handoffKey(p)
	if err != nil {
		return nil, err
	}
	return key.NewServer()
}

// joinHandoff performs mutual authentication between the standby in p and the fenced primary's
// agent.
func joinHandoff(ctx context.Context, p resourceDir, raw net.Conn) (*tls.Conn, error) {
	key, err := handoffKey(p)
	if err != nil {
		return nil, err
	}
	return key.Connect(ctx, raw)
}
