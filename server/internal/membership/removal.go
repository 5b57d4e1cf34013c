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

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/hostjoin"
	"github.com/forestall/forestall/server/internal/keyring"
	"github.com/forestall/forestall/server/internal/trust"
)

const (
	removedPrefix      = "removed/"
	eventServerRemoved = "server.removed"
	// rejoinWithin is how long a server that removed itself keeps its access, which it
	// needs to rejoin under a new ID.
	rejoinWithin = 24 * time.Hour
)

// removal is the replicated record of a removed server.
type removal struct {
	At  time.Time `json:"at"`  // when its access ends
	CAs []string  `json:"cas"` // fingerprints of the CAs whose keys it has
}

func (ms *Members) isMember(id forestall.ServerID) bool {
	return slices.ContainsFunc(ms.Raft.Servers(), func(m consensus.Server) bool { return m.ID == id })
}

// removeAndRevoke removes a server from Raft and ends its access. The record comes
// first, because it has no effect while the server is a member.
func (ms *Members) removeAndRevoke(ctx context.Context, w rpc.Write, id forestall.ServerID) error {
	state, key := ms.Raft.State(), removedPrefix+string(id)
	if !ms.isMember(id) {
		return ms.Raft.RemoveServer(ctx, id)
	}
	r := removal{At: time.Now().UTC(), CAs: tlsx.Fingerprints(ms.Keys.Current().Bundle())}
	if w.Caller.Role == rpc.RoleServer && w.Caller.Name == string(id) {
		r = removal{At: r.At.Add(rejoinWithin)}
	}
	if err := ms.Raft.PutSecurity(ctx, w, state.SecurityRecord(key), r, eventServerRemoved, fmt.Sprintf("removal of server %s requested: %s", id, w.Reason)); err != nil {
		return err
	}
	return ms.Raft.RemoveServer(ctx, id)
}

// Removed reports whether c is a server that was removed, and since when. A
// server that has joined under the same ID since then has another key.
func (ms *Members) Removed(c rpc.Caller) (time.Time, bool) {
	if c.Role != rpc.RoleServer {
		return time.Time{}, false
	}
	var r removal
	state, id := ms.Raft.State(), forestall.ServerID(c.Name)
	record := state.SecurityRecord(removedPrefix + c.Name)
	recorded := record.Index > 0 && json.Unmarshal(record.Value, &r) == nil
	switch {
	case recorded && len(r.CAs) == 0 && time.Now().Before(r.At):
		return r.At, false
	case ms.wasRemoved(state, c):
		return r.At, true
	case !recorded || c.Key != "" && ms.Installation(id) == c.Key && ms.isMember(id):
		return r.At, false
	}
	replaced := false
	for t := range state.Tokens() {
		if joinedWith(t, id) {
			if t.UsedBy == trust.Holder(c.Name, c.Key) {
				return r.At, false
			}
			replaced = true
		}
	}
	return r.At, replaced || !ms.isMember(id)
}

// RejectRemoved returns an error if the peer is a removed server. Unless the roster has its key, it
// accepts a certificate that is newer than the removal: a follower that is behind must not reject
// a leader that has rejoined since.
func (ms *Members) RejectRemoved(cs tls.ConnectionState) error {
	c := trust.CallerOf(cs.PeerCertificates[0])
	if at, removed := ms.Removed(c); ms.wasRemoved(ms.Raft.State(), c) || removed && c.Issued.Before(at.Truncate(time.Second)) {
		return fmt.Errorf("server %s was removed from the cluster", c.Name)
	}
	return nil
}

// AdmitRaft decides on an incoming Raft connection.
func (ms *Members) AdmitRaft(cs tls.ConnectionState) error {
	if !ms.hasStateOrIsNew() {
		ms.expected.Store(true)
		return errUnconfirmed
	}
	if ms.Raft.Leading() && !slices.ContainsFunc(ms.Raft.Servers(), func(m consensus.Server) bool { return m.Voter && m.ID != ms.ID }) {
		return errors.New("this server is its cluster's only voter, so the peer belongs to another copy of the cluster")
	}
	return ms.RejectRemoved(cs)
}

// ExposedTo lists the removed servers that have the key of the signing CA.
func (ms *Members) ExposedTo(keys keyring.Ring) (ids []string) {
	for _, record := range ms.Raft.State().SecurityRecords(removedPrefix) {
		var r removal
		id := strings.TrimPrefix(record.Key, removedPrefix)
		_, removed := ms.Removed(rpc.Caller{Role: rpc.RoleServer, Name: id})
		if removed && json.Unmarshal(record.Value, &r) == nil && slices.Contains(r.CAs, keys.Signer().Fingerprint()) {
			ids = append(ids, id)
		}
	}
	return ids
}

// RemoveServer removes a server and its join record, so that it is not added again
// while it is still running. It needs a new token to rejoin. Its host's login is revoked too.
func (ms *Members) RemoveServer(ctx context.Context, w rpc.Write, id forestall.ServerID) error {
	if w.ValidateOnly {
		return nil
	}
	var forget []fsm.Command
	for t := range ms.Raft.State().Tokens() {
		if joinedWith(t, id) {
			forget = append(forget, fsm.DeleteToken{ID: t.ID})
		}
	}
	// A server that removes itself rejoins, and a host that leaves needs its login until the end.
	if login, ok := hostjoin.Login(ms.Raft.State(), string(id)); ok && w.Caller.Name != string(id) && w.Caller.Name != login {
		forget = append(forget, fsm.DeleteToken{ID: login})
	}
	if len(forget) > 0 {
		if _, err := ms.Raft.Change(ctx, w, forget...); err != nil {
			return err
		}
	}
	return ms.removeAndRevoke(ctx, w, id)
}

// A removed server no longer receives heartbeats, and may never have received the entry that
// removed it. It therefore queries the other servers.
const (
	removalCheckEvery = 2 * time.Second
	statusTimeout     = time.Second
)

// errRemoved is a removed server's response to every request, because its state is stale.
var errRemoved = fmt.Errorf("this server was removed from the cluster; use another server: %w", forestall.ErrNotLeader)

// Serves returns an error if this server was removed from the cluster.
func (ms *Members) Serves() error {
	if ms.removed.Load() {
		return errRemoved
	}
	return nil
}

// MayLead returns an error if a member has reported that this server was removed. That happens to
// the servers that return after a recovery from their loss, and still have a majority among themselves.
func (ms *Members) MayLead() error {
	if ms.denied.Load() {
		return errors.New("this server was removed from the cluster, but other removed servers have elected it; stop them all, and empty their data_dir")
	}
	return nil
}

// WatchRemoval periodically checks whether this server was removed, until ctx ends or MayLead fails
// on a leader.
func (ms *Members) WatchRemoval(ctx context.Context) error {
	tick := time.NewTicker(removalCheckEvery)
	defer tick.Stop()
	for {
		removed, denied := ms.isRemoved(ctx)
		ms.denied.Store(denied)
		if was := ms.removed.Swap(removed); removed && !was {
			ms.Log.Error("this server was removed from the cluster and rejects all requests; stop it", "node", ms.ID)
		} else if was && !removed {
			ms.Log.Info("this server is a member again", "node", ms.ID)
		}
		if denied && ms.Raft.Leading() {
			return ms.MayLead()
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// isRemoved reports whether this server was a member and no longer is, and whether a member has
// denied it access for that reason. A follower is a member or is about to become one, even if its
// log is behind. A leader asks only the members that reject its log, and knows the member list best.
func (ms *Members) isRemoved(ctx context.Context) (removed, denied bool) {
	leader, _ := ms.Raft.Leader()
	if leader != "" && leader != ms.ID && !ms.denied.Load() {
		return false, false
	}
	removed = leader == "" && ms.removed.Load() // keep the last result if no server with a leader responds
	for _, m := range ms.Raft.Servers() {       // empty if this server was never a member
		if m.ID == ms.ID || responds(m) {
			continue
		}
		r, err := ms.statusOf(ctx, m)
		if errors.Is(convert.FromError(err), forestall.ErrPermissionDenied) {
			return true, true
		}
		if leader == "" && r.GetLeader() != "" {
			removed = !slices.ContainsFunc(r.GetServers(), func(s *forestallpb.Server) bool { return s.GetId() == string(ms.ID) })
		}
	}
	return removed, false
}
