package membership

import (
	"context"
	"crypto/tls"
	"fmt"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/internal/peers"
)

// joined reports whether server id joined by token t.
func joined(t forestall.JoinToken, id forestall.ServerID) bool {
	return t.Role == tlsx.RoleServer && strings.HasPrefix(t.UsedBy, string(id)+" (key ")
}

// AdmitServers adds servers that joined by token, as non-voters that autopilot
// promotes once they are stable, and follows members to new addresses. Gossip
// only names them: the token's use is agreed, and Raft itself talks to nobody
// without a server certificate of this cluster.
func (s *Members) AdmitServers(ctx context.Context) error {
	tick := time.NewTicker(2 * time.Second)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		s.recordAddresses(ctx)
		for _, found := range AliveServers(s.Gossip) {
			if s.isMember(found.ID) || !s.admits(found.ID) {
				continue
			}
			if err := s.proves(ctx, found); err != nil {
				if ctx.Err() == nil {
					s.Log.Warn("cannot verify the identity of a server found by gossip", "peer", found.ID, "err", err)
				}
				continue
			}
			if err := s.Raft.AddServer(ctx, found.ID, found.Address); err != nil && ctx.Err() == nil {
				s.Log.Warn("server not added yet", "peer", found.ID, "err", err)
			}
		}
	}
}

// admits reports whether a server that is no member may become one.
func (s *Members) admits(id forestall.ServerID) bool {
	for t := range s.Raft.State().Tokens() {
		if joined(t, id) {
			return true
		}
	}
	return false
}

// Verify asks found's address for its certificate: every agent has the gossip
// key, so gossip alone says nothing about who is a server.
func Verify(ctx context.Context, pool *peers.Pool, identity *tlsx.Keeper, found consensus.Server) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	raw, err := pool.Dial(ctx, "tcp", found.Address)
	if err != nil {
		return err
	}
	defer raw.Close() //nolint:errcheck // nothing was asked
	c := tls.Client(raw, identity.ClientConfig("h2"))
	if err := c.HandshakeContext(ctx); err != nil {
		return err
	}
	if id, ok := tlsx.IdentityOf(c.ConnectionState()); !ok || id.Role != tlsx.RoleServer || id.Name != string(found.ID) {
		return fmt.Errorf("%s presented the certificate of %s %s: %w", found.Address, id.Role, id.Name, forestall.ErrPermissionDenied)
	}
	return nil
}

func (s *Members) proves(ctx context.Context, found consensus.Server) error {
	return Verify(ctx, s.Peers, s.Keys.Identity, found)
}
