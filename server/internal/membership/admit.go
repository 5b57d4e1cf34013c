package membership

import (
	"context"
	"crypto/tls"
	"fmt"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/internal/peers"
)

// joinedWith reports whether server id joined with token t.
func joinedWith(t forestall.JoinToken, id forestall.ServerID) bool {
	return t.Role == tlsx.RoleServer && strings.HasPrefix(t.UsedBy, string(id)+" (key ")
}

// AdmitServers adds the servers that joined with a token as non-voters, which autopilot
// promotes once they are stable. It also records the new addresses of members, and the roster. Gossip only
// supplies candidates: the use of the token is committed through Raft, and Raft accepts only
// peers with a server certificate of this cluster.
func (ms *Members) AdmitServers(ctx context.Context) error {
	tick := time.NewTicker(2 * time.Second)
	defer tick.Stop()
	for {
		ms.updateRoster(ctx)
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		ms.recordAddresses(ctx)
		for _, found := range AliveServers(ms.Gossip) {
			if ms.isMember(found.ID) || entryOf(ms.Raft.State(), found.ID).Member || !ms.hasJoinToken(found.ID) {
				continue
			}
			if err := ms.verify(ctx, found); err != nil {
				if ctx.Err() == nil {
					ms.Log.Warn("cannot verify the identity of a server found by gossip", "peer", found.ID, "err", err)
				}
				continue
			}
			if err := ms.Raft.AddServer(ctx, found.ID, found.Address); err != nil && ctx.Err() == nil {
				ms.Log.Warn("server not added yet", "peer", found.ID, "err", err)
			}
		}
	}
}

// hasJoinToken reports whether a server has used a join token, and may therefore become a
// member.
func (ms *Members) hasJoinToken(id forestall.ServerID) bool {
	for t := range ms.Raft.State().Tokens() {
		if joinedWith(t, id) {
			return true
		}
	}
	return false
}

// Verify checks that the server at found's address has the certificate of found. Gossip cannot
// prove that a member is a server, because every agent has the gossip key.
func Verify(ctx context.Context, pool *peers.Pool, identity *tlsx.Keeper, found consensus.Server) (tls.ConnectionState, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	raw, err := pool.Dial(ctx, "tcp", found.Address)
	if err != nil {
		return tls.ConnectionState{}, err
	}
	defer raw.Close()
	c := tls.Client(raw, identity.ClientConfig("h2"))
	err = c.HandshakeContext(ctx)
	if id, ok := tlsx.IdentityOf(c.ConnectionState()); err == nil && (!ok || id.Role != tlsx.RoleServer || id.Name != string(found.ID)) {
		err = fmt.Errorf("%s presented the certificate of %s %s: %w", found.Address, id.Role, id.Name, forestall.ErrPermissionDenied)
	}
	return c.ConnectionState(), err
}

// verify is like Verify, and also rejects an installation that was removed.
func (ms *Members) verify(ctx context.Context, found consensus.Server) error {
	cs, err := Verify(ctx, ms.Peers, ms.Keys.Identity, found)
	if err != nil {
		return err
	}
	return ms.RejectRemoved(cs)
}
