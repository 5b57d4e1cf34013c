package membership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/internal/peers"
)

// A server without Raft state is new, or has lost its data directory. In the second case it has
// forgotten its votes and entries, and must not take part under its ID (safety rule 12). Only
// the cluster knows which applies, so the server accepts no Raft connection until a leader's
// roster shows that it is new.

const askEvery, inviteEvery = 250 * time.Millisecond, 10 * time.Second

// errUnconfirmed rejects the Raft connections of a server without state.
var errUnconfirmed = errors.New("this server has no Raft state, and no leader has confirmed that it is new")

// hasStateOrIsNew reports whether this server may take part in Raft.
func (ms *Members) hasStateOrIsNew() bool {
	has, _ := ms.Raft.HasState()
	return has || ms.confirmedNew.Load()
}

// ConfirmNew asks the other servers about this one until it may take part in Raft. It returns
// consensus.ErrPossiblyCorrupt if this server is a member that has lost its state.
func (ms *Members) ConfirmNew(ctx context.Context) error {
	var logged string
	for !ms.hasStateOrIsNew() {
		problem, err := ms.askRoster(ctx)
		if err != nil {
			return err
		}
		if problem != "" && problem != logged {
			logged = problem
			ms.Log.Error("this server has no Raft state, and does not join the cluster", "node", ms.ID, "reason", problem)
		}
		if !backoff.Sleep(ctx, askEvery) {
			break
		}
	}
	return nil
}

// InviteServers shares the member list with the servers that are alive in gossip, but silent in Raft, until ctx ends. One
// without state or a join list may know no server to ask, and still responds to the pings of gossip.
func (ms *Members) InviteServers(ctx context.Context) {
	for backoff.Sleep(ctx, inviteEvery) {
		for _, s := range AliveServers(ms.Gossip) {
			if m, _ := ms.Gossip.Member(peers.ServerName(s.ID)); s.ID != ms.ID && ms.isMember(s.ID) && !ms.Raft.Responds(s.ID, inviteEvery/2) {
				ms.Gossip.Contact(m.Address)
			}
		}
	}
}

// askRoster looks this server up at the first server that has a leader. problem is why it must wait.
func (ms *Members) askRoster(ctx context.Context) (problem string, _ error) {
	const remedy = "to add this host, empty its data_dir and tls_dir, and join with a new token and another id"
	for _, m := range AliveServers(ms.Gossip) {
		if m.ID == ms.ID {
			continue
		}
		r, err := ms.statusOf(ctx, m)
		if errors.Is(convert.FromError(err), forestall.ErrPermissionDenied) {
			return "it was removed from the cluster; " + remedy, nil
		}
		if err != nil || r.GetLeader() == "" {
			continue
		}
		var listed *forestallpb.Server
		if i := slices.IndexFunc(r.GetServers(), func(s *forestallpb.Server) bool { return s.GetId() == string(ms.ID) }); i >= 0 {
			listed = r.GetServers()[i]
		}
		switch {
		case listed.GetInstallation() == "":
			ms.confirmedNew.Store(true)
			return "", nil
		case listed.GetInstallation() != ms.ownInstallation() || listed.GetAddress() != ms.Address:
			return fmt.Sprintf("the member %s is another installation, at %s; %s", ms.ID, listed.GetAddress(), remedy), nil
		case ms.hasStateOrIsNew(): // it has bootstrapped meanwhile
			return "", nil
		}
		return "", fmt.Errorf("%w: %s has none, but the cluster has recorded that it had", consensus.ErrPossiblyCorrupt, ms.DataDir)
	}
	return "", nil
}
