package server

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/raftlog"
	"github.com/forestall/forestall/server/internal/trust"
)

func (b api) CreateToken(ctx context.Context, w rpc.Write, role, name string, env forestall.EnvironmentID, ttl time.Duration) (forestall.JoinToken, string, error) {
	t, err := tlsx.NewToken(cmp.Or(name, raftlog.RandomID(6)), b.keys().Bundle())
	if err != nil {
		return forestall.JoinToken{}, "", err
	}
	now := time.Now().UTC()
	j := forestall.JoinToken{ID: t.ID, Hash: t.Hash(), Role: role, Environment: env, Scope: w.Scope, CreatedBy: w.Caller.Name, CreatedAt: now, ExpiresAt: now.Add(ttl)}
	s, err := b.node.Change(ctx, w, fsm.PutToken{Token: j})
	if err != nil {
		return forestall.JoinToken{}, "", err
	}
	if kept, _ := s.Token(t.ID); !t.Matches(kept.Hash) { // of an earlier call by the same request_id
		return forestall.JoinToken{}, "", fmt.Errorf("token for request %q: %w: the secret is shown only once and is not stored; retry with a new request_id", w.RequestID, forestall.ErrExists)
	}
	return j, t.String(), nil
}

func (b api) RevokeToken(ctx context.Context, w rpc.Write, id string) error {
	_, err := b.node.Change(ctx, w, fsm.DeleteToken{ID: id})
	return err
}

// Enroll exchanges a join token for a certificate. Any server can sign it. The token
// is consumed through Raft, so it can be used only once across the cluster.
func (b api) Enroll(ctx context.Context, from string, req *forestallpb.EnrollRequest) (*forestallpb.EnrollResponse, error) {
	if c := rpc.CallerOf(ctx); req.GetToken() == "" {
		return b.reissue(ctx, c, req)
	}
	t, err := tlsx.ParseToken(req.GetToken())
	if err != nil {
		return nil, forestall.FieldErrors{{Field: "token", Remedy: err.Error()}}
	}
	s, err := b.node.Read(ctx, consensus.Default)
	if err != nil {
		return nil, err
	}
	j, ok := s.Token(t.ID)
	if !ok || !t.Matches(j.Hash) || j.Role == forestall.Revoked {
		b.log.Warn("join refused", "reason", "unknown token", "peer", from)
		return nil, fmt.Errorf("join token: %w: the token is mistyped, revoked or from another cluster; create a new one: forestall token create", forestall.ErrPermissionDenied)
	}
	id := tlsx.Identity{Role: j.Role, Name: req.GetName()}
	if person := slices.Contains(forestall.UserRoles, j.Role); person {
		id = tlsx.Identity{Role: tlsx.RoleOperator, Access: j.Role, Name: j.ID}
	} else if err := forestall.CheckName("name", req.GetName()); err != nil {
		return nil, err
	}
	chain, key, err := b.sign(req, id, j.Scope) // before the token is used: a bad request must not use it up
	if err != nil {
		return nil, err
	}
	w := rpc.Write{Caller: rpc.Caller{Name: id.Role + " " + id.Name, From: from}}
	commands := []fsm.Command{fsm.UseToken{ID: t.ID, Hash: t.Hash(), Role: j.Role, By: trust.Holder(id.Name, key)}}
	if j.Role == tlsx.RoleAgent {
		commands = append(commands, fsm.PutNode{Node: forestall.Node{
			ID: forestall.NodeID(req.GetName()), Environment: j.Environment, Address: req.GetAddress(), Slots: int(req.GetSlots()),
			InstanceID: req.GetInstanceId(), Version: req.GetVersion(), JoinedAt: time.Now().UTC(), Key: key,
		}})
	}
	if _, err := b.node.Change(ctx, w, commands...); err != nil {
		return nil, err
	}
	keys := b.keys()
	out := &forestallpb.EnrollResponse{Certificate: chain, Ca: keys.Bundle(), Cluster: s.ClusterID(), Environment: string(j.Environment), Servers: b.replica.Addresses()}
	if id.Role == tlsx.RoleOperator {
		return out, nil
	}
	out.GossipKey, out.Gossip = keys.Gossip[0], b.gossipAddresses()
	if j.Role == tlsx.RoleServer {
		if out.CaKey, err = keys.Signer().KeyPEM(); err == nil && keys.Revision > 0 {
			out.Keyring, err = json.Marshal(keys)
		}
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}
