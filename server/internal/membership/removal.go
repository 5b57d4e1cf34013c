package membership

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/convert"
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

func (s *Members) isMember(id forestall.ServerID) bool {
	return slices.ContainsFunc(s.Raft.Servers(), func(m consensus.Server) bool { return m.ID == id })
}

// removeAndRevoke removes a server from Raft and ends its access. The record comes
// first, because it has no effect while the server is a member.
func (s *Members) removeAndRevoke(ctx context.Context, w rpc.Write, id forestall.ServerID) error {
	state, key := s.Raft.State(), removedPrefix+string(id)
	if !state.Has(fsm.Security) || !s.isMember(id) {
		return s.Raft.RemoveServer(ctx, id)
	}
	r := removal{At: time.Now().UTC(), CAs: tlsx.Fingerprints(s.Keys.Current().Bundle())}
	if w.Caller.Role == rpc.RoleServer && w.Caller.Name == string(id) {
		r = removal{At: r.At.Add(successionTime)}
	}
	if err := s.Raft.PutSecurity(ctx, w, state.SecurityRecord(key), r, eventServerRemoved, fmt.Sprintf("removal of server %s requested: %s", id, w.Reason)); err != nil {
		return err
	}
	return s.Raft.RemoveServer(ctx, id)
}

// Removed reports whether c is a server that was removed, and since when. A
// server that has joined under the same ID since then has another key.
func (s *Members) Removed(c rpc.Caller) (time.Time, bool) {
	if c.Role != rpc.RoleServer {
		return time.Time{}, false
	}
	var r removal
	state, id := s.Raft.State(), forestall.ServerID(c.Name)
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

// AdmitRaft rejects Raft connections from removed servers. It admits a certificate that
// is newer than the removal: a follower that is behind must not reject a leader that
// has rejoined since.
func (s *Members) AdmitRaft(cs tls.ConnectionState) error {
	c := trust.CallerOf(cs.VerifiedChains[0][0])
	if at, removed := s.Removed(c); removed && c.Issued.Before(at.Truncate(time.Second)) {
		return fmt.Errorf("server %s was removed from the cluster", c.Name)
	}
	return nil
}

// ExposedTo lists the removed servers that have the key of the signing CA.
func (s *Members) ExposedTo(keys keyring.Ring) (ids []string) {
	for _, record := range s.Raft.State().SecurityRecords(removedPrefix) {
		var r removal
		id := strings.TrimPrefix(record.Key, removedPrefix)
		_, removed := s.Removed(rpc.Caller{Role: rpc.RoleServer, Name: id})
		if removed && json.Unmarshal(record.Value, &r) == nil && slices.Contains(r.CAs, keys.Signer().Fingerprint()) {
			ids = append(ids, id)
		}
	}
	return ids
}

// RemoveServer removes a server and its join record, so that it is not added again
// while it is still running. It needs a new token to rejoin.
func (s *Members) RemoveServer(ctx context.Context, w rpc.Write, id forestall.ServerID) error {
	if w.ValidateOnly {
		return nil
	}
	var forget []fsm.Command
	for t := range s.Raft.State().Tokens() {
		if joined(t, id) {
			forget = append(forget, fsm.DeleteToken{ID: t.ID})
		}
	}
	if len(forget) > 0 {
		if _, err := s.Raft.Change(ctx, w, forget...); err != nil {
			return err
		}
	}
	return s.removeAndRevoke(ctx, w, id)
}

// A server that was removed hears no leader any more, and perhaps never heard
// why: it asks the others.
const (
	membershipEvery  = 2 * time.Second
	membershipWithin = time.Second
)

// errRemoved is every answer of a server that was removed: what it has is old,
// and gets older.
var errRemoved = fmt.Errorf("this server was removed from the cluster; use another server: %w", forestall.ErrNotLeader)

// Serves is nil unless this server was removed.
func (s *Members) Serves() error {
	if s.removed.Load() {
		return errRemoved
	}
	return nil
}

// WatchRemoval finds out whether this server was removed.
func (s *Members) WatchRemoval(ctx context.Context) error {
	tick := time.NewTicker(membershipEvery)
	defer tick.Stop()
	for {
		removed := s.isRemoved(ctx)
		if was := s.removed.Swap(removed); removed && !was {
			s.Log.Error("this server was removed from the cluster and rejects all requests; stop it", "node", s.ID)
		} else if was && !removed {
			s.Log.Info("this server is a member again", "node", s.ID)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// isRemoved reports whether this server has been a member and is none any more.
// One that hears a leader is one, or is about to be: its log may be behind.
func (s *Members) isRemoved(ctx context.Context) bool {
	if leader, _ := s.Raft.Leader(); leader != "" {
		return false
	}
	for _, m := range s.Raft.Servers() { // none before it was ever one
		if m.ID == s.ID {
			continue
		}
		if list, ok := s.membersBy(ctx, m); ok {
			return !slices.Contains(list, string(s.ID))
		}
	}
	return s.removed.Load() // nobody who knows a leader was reached: as before
}

// membersBy is the member list of a server that knows a leader.
func (s *Members) membersBy(ctx context.Context, m consensus.Server) ([]string, bool) {
	r, err := s.statusOf(ctx, m)
	if errors.Is(convert.FromError(err), forestall.ErrPermissionDenied) { // m has revoked this server
		return nil, true
	}
	if err != nil || r.GetLeader() == "" {
		return nil, false
	}
	var out []string
	for _, sv := range r.GetServers() {
		out = append(out, sv.GetId())
	}
	return out, true
}
