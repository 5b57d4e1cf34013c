package server

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/keyring"
	"github.com/forestall/forestall/server/internal/trust"
)

const (
	removedPrefix      = "removed/"
	eventServerRemoved = "server.removed"
	// successionTime is how long a server that removed itself keeps its access, which it
	// needs to rejoin under a new ID.
	successionTime = 24 * time.Hour
)

// removal is the replicated record of a removed server.
type removal struct {
	At  time.Time `json:"at"`  // when its access ends
	CAs []string  `json:"cas"` // fingerprints of the CAs whose keys it has
}

func (s *Server) isMember(id forestall.ServerID) bool {
	return slices.ContainsFunc(s.node.Servers(), func(m consensus.Server) bool { return m.ID == id })
}

// removeAndRevoke removes a server from Raft and ends its access. The record comes
// first, because it has no effect while the server is a member.
func (b api) removeAndRevoke(ctx context.Context, w rpc.Write, id forestall.ServerID) error {
	state, key := b.node.State(), removedPrefix+string(id)
	if !state.Has(fsm.Security) || !b.isMember(id) {
		return b.node.RemoveServer(ctx, id)
	}
	r := removal{At: time.Now().UTC(), CAs: tlsx.Fingerprints(b.keys.Current().Bundle())}
	if w.Caller.Role == rpc.RoleServer && w.Caller.Name == string(id) {
		r = removal{At: r.At.Add(successionTime)}
	}
	if err := b.node.PutSecurity(ctx, w, state.SecurityRecord(key), r, eventServerRemoved, fmt.Sprintf("removal of server %s requested: %s", id, w.Reason)); err != nil {
		return err
	}
	return b.node.RemoveServer(ctx, id)
}

// removedServer reports whether c is a server that was removed, and since when. A
// server that has joined under the same ID since then has another key.
func (s *Server) removedServer(c rpc.Caller) (time.Time, bool) {
	if c.Role != rpc.RoleServer {
		return time.Time{}, false
	}
	var r removal
	state, id := s.node.State(), forestall.ServerID(c.Name)
	record := state.SecurityRecord(removedPrefix + c.Name)
	if record.Index == 0 || json.Unmarshal(record.Value, &r) != nil || len(r.CAs) == 0 && time.Now().Before(r.At) {
		return r.At, false
	}
	replaced := false
	for t := range state.Tokens() {
		if joined(t, id) {
			if t.UsedBy == trust.Holder(c.Name, c.Key) {
				return r.At, false
			}
			replaced = true
		}
	}
	return r.At, replaced || !s.isMember(id)
}

// admitRaft rejects Raft connections from removed servers. It admits a certificate that
// is newer than the removal: a follower that is behind must not reject a leader that
// has rejoined since.
func (s *Server) admitRaft(cs tls.ConnectionState) error {
	c := trust.CallerOf(cs.VerifiedChains[0][0])
	if at, removed := s.removedServer(c); removed && c.Issued.Before(at.Truncate(time.Second)) {
		return fmt.Errorf("server %s was removed from the cluster", c.Name)
	}
	return nil
}

// exposedTo lists the removed servers that have the key of the signing CA.
func (s *Server) exposedTo(keys keyring.Ring) (ids []string) {
	for _, record := range s.node.State().SecurityRecords(removedPrefix) {
		var r removal
		id := strings.TrimPrefix(record.Key, removedPrefix)
		_, removed := s.removedServer(rpc.Caller{Role: rpc.RoleServer, Name: id})
		if removed && json.Unmarshal(record.Value, &r) == nil && slices.Contains(r.CAs, keys.Signer().Fingerprint()) {
			ids = append(ids, id)
		}
	}
	return ids
}

// RemoveServer removes a server and its join record, so that it is not added again
// while it is still running. It needs a new token to rejoin.
func (b api) RemoveServer(ctx context.Context, w rpc.Write, id forestall.ServerID) error {
	if w.ValidateOnly {
		return nil
	}
	var forget []fsm.Command
	for t := range b.node.State().Tokens() {
		if joined(t, id) {
			forget = append(forget, fsm.DeleteToken{ID: t.ID})
		}
	}
	if len(forget) > 0 {
		if _, err := b.node.Change(ctx, w, forget...); err != nil {
			return err
		}
	}
	return b.removeAndRevoke(ctx, w, id)
}
