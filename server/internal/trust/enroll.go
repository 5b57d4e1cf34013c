package trust

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/agentlink"
	"github.com/forestall/forestall/server/internal/raftlog"
)

// Enrollment issues join tokens and certificates.
type Enrollment struct {
	Keys *Keys
	Raft *raftlog.Log
	// Servers and Gossip return the API and gossip addresses of the servers.
	Servers, Gossip func() []string
	Log             *slog.Logger
}

// CreateToken stores a new join token, and returns it with its secret.
func (e *Enrollment) CreateToken(ctx context.Context, w rpc.Write, role, name string, env forestall.EnvironmentID, ttl time.Duration) (forestall.JoinToken, string, error) {
	t, err := tlsx.NewToken(cmp.Or(name, raftlog.RandomID(6)), e.Keys.Current().Bundle())
	if err != nil {
		return forestall.JoinToken{}, "", err
	}
	now := time.Now().UTC()
	j := forestall.JoinToken{ID: t.ID, Hash: t.Hash(), Role: role, Environment: env, Scope: w.Scope, CreatedBy: w.Caller.Name, CreatedAt: now, ExpiresAt: now.Add(ttl)}
	s, err := e.Raft.Change(ctx, w, fsm.PutToken{Token: j})
	if err != nil {
		return forestall.JoinToken{}, "", err
	}
	if kept, _ := s.Token(t.ID); !t.Matches(kept.Hash) { // an earlier call with the same request_id created the token
		return forestall.JoinToken{}, "", fmt.Errorf("token for request %q: %w: the secret is shown only once and is not stored; retry with a new request_id", w.RequestID, forestall.ErrExists)
	}
	return j, t.String(), nil
}

// Enroll exchanges a join token for a certificate. Any server can sign it. The token
// is consumed through Raft, so it can be used only once across the cluster.
func (e *Enrollment) Enroll(ctx context.Context, from string, req *forestallpb.EnrollRequest) (*forestallpb.EnrollResponse, error) {
	if c := rpc.CallerOf(ctx); req.GetToken() == "" {
		return e.reissue(ctx, c, req)
	}
	t, err := tlsx.ParseToken(req.GetToken())
	if err != nil {
		return nil, forestall.FieldErrors{{Field: "token", Remedy: err.Error()}}
	}
	s, err := e.Raft.Read(ctx, consensus.Default)
	if err != nil {
		return nil, err
	}
	j, ok := s.Token(t.ID)
	if !ok || !t.Matches(j.Hash) || j.Role == forestall.Revoked {
		e.Log.Warn("join refused", "reason", "unknown token", "peer", from)
		return nil, fmt.Errorf("join token: %w: the token is mistyped, revoked or from another cluster; create a new one: forestall token create", forestall.ErrPermissionDenied)
	}
	if j.Role == fsm.RoleHost {
		return nil, fmt.Errorf("join token: %w: this is a host token; use it with forestall join", forestall.ErrPermissionDenied)
	}
	id := tlsx.Identity{Role: j.Role, Name: req.GetName()}
	if person := slices.Contains(forestall.UserRoles, j.Role); person {
		id = tlsx.Identity{Role: tlsx.RoleOperator, Access: j.Role, Name: j.ID}
	} else if err := forestall.CheckName("name", req.GetName()); err != nil {
		return nil, err
	}
	if j.Role == tlsx.RoleServer && slices.ContainsFunc(e.Raft.Servers(), func(m consensus.Server) bool { return string(m.ID) == id.Name }) {
		return nil, fmt.Errorf("server %s: %w: choose another id, or if this host replaces that server, first run: forestall server remove %[1]s", id.Name, forestall.ErrExists)
	}
	chain, key, err := e.sign(req, id, j.Scope) // sign first, so that an invalid request does not consume the token
	if err != nil {
		return nil, err
	}
	w := rpc.Write{Caller: rpc.Caller{Name: id.Role + " " + id.Name, From: from}}
	commands := []fsm.Command{fsm.UseToken{ID: t.ID, Hash: t.Hash(), Role: j.Role, By: Holder(id.Name, key)}}
	if j.Role == tlsx.RoleAgent {
		known, _ := s.Node(forestall.NodeID(req.GetName())) // the agent reports its labels when it connects
		commands = append(commands, fsm.PutNode{Node: forestall.Node{
			ID: forestall.NodeID(req.GetName()), Environment: j.Environment, Address: req.GetAddress(), Slots: int(req.GetSlots()),
			InstanceID: req.GetInstanceId(), Version: req.GetVersion(), JoinedAt: time.Now().UTC(), Key: key, Labels: known.Labels,
		}})
	}
	if _, err := e.Raft.Change(ctx, w, commands...); err != nil {
		return nil, err
	}
	keys := e.Keys.Current()
	out := &forestallpb.EnrollResponse{Certificate: chain, Ca: keys.Bundle(), Cluster: s.ClusterID(), Environment: string(j.Environment), Servers: e.Servers()}
	if id.Role == tlsx.RoleOperator {
		return out, nil
	}
	out.GossipKey, out.Gossip = keys.Gossip[0], e.Gossip()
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

// reissue renews the certificate with which an agent or user has authenticated the connection
// (docs/adr/0058). It rejects a removed node, a node with another data directory, and a user
// whose access was revoked.
func (e *Enrollment) reissue(ctx context.Context, c rpc.Caller, req *forestallpb.EnrollRequest) (*forestallpb.EnrollResponse, error) {
	s, err := e.Raft.Read(ctx, consensus.Default)
	if err != nil {
		return nil, err
	}
	id := tlsx.Identity{Role: c.Role, Access: string(c.Access), Name: c.Name}
	var n forestall.Node
	switch {
	case req.GetName() != "" && req.GetName() != c.Name:
		err = fmt.Errorf("%w: cannot renew under the name %s", forestall.ErrPermissionDenied, req.GetName())
	case c.Token != "":
		err = fmt.Errorf("%w: a token cannot be exchanged for a certificate", forestall.ErrPermissionDenied)
	case len(e.Keys.Current().CAs) > 1 && !e.Keys.registered(e.Keys.Current(), c): // the old CA's key may have been stolen
		err = fmt.Errorf("%w: the CA is being replaced and this key is not registered; afterwards, run forestall-server admin or log in again", forestall.ErrPermissionDenied)
	case c.Role == rpc.RoleOperator:
		c := c
		c.Scope = nil // any scope suffices
		err = c.MayView()
	case c.Role == rpc.RoleAgent:
		n, err = agentlink.RegisteredNode(s, forestall.NodeID(c.Name), c.Key)
		if err == nil && n.InstanceID != req.GetInstanceId() {
			err = fmt.Errorf("%w: the node is registered with another data directory", forestall.ErrPermissionDenied)
		}
	default:
		err = fmt.Errorf("%w: only agents and users can renew their certificates this way", forestall.ErrPermissionDenied)
	}
	if err != nil {
		return nil, fmt.Errorf("renew the certificate of %s: %w", c, err)
	}
	chain, key, err := e.sign(req, id, c.Scope)
	if err != nil {
		return nil, err
	}
	if key != c.Key {
		return nil, fmt.Errorf("renew the certificate of %s: %w: the request must use the certificate's existing key", c, forestall.ErrPermissionDenied)
	}
	e.Log.Info("certificate renewed", "peer", c.String())
	return &forestallpb.EnrollResponse{
		Certificate: chain, Ca: e.Keys.Current().Bundle(), Cluster: s.ClusterID(), Environment: string(n.Environment),
	}, nil
}

// sign issues a certificate, and returns it with the ID of its key.
func (e *Enrollment) sign(req *forestallpb.EnrollRequest, id tlsx.Identity, scope *forestall.AccessScope) (chain []byte, key string, err error) {
	host, _, err := net.SplitHostPort(req.GetAddress())
	if err != nil {
		host = req.GetAddress()
	}
	var ips []net.IP
	var names []string
	if ip := net.ParseIP(host); ip != nil {
		ips = append(ips, ip)
	} else if host != "" {
		names = append(names, host)
	}
	validity := tlsx.ServerValidity
	if id.Role == tlsx.RoleAgent {
		validity = tlsx.AgentValidity
	}
	id.Cluster = e.Keys.Cluster()
	chain, err = e.Keys.Current().Signer().Issue(req.GetCsr(), id, names, ips, validity, scopeUnits(scope)...)
	if err != nil {
		return nil, "", fmt.Errorf("certificate request of %s: %w: %w", id.Name, forestall.ErrInvalid, err)
	}
	if key, err = tlsx.RequestKeyID(req.GetCsr()); err != nil {
		return nil, "", err
	}
	return chain, key, nil
}
