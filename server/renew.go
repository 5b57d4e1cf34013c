package server

import (
	"context"
	"fmt"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/internal/agentlink"
)

// reissue signs another certificate for an agent or a person who has proved the
// present one by the connection that asks (docs/adr/0058). A node that was removed,
// or whose directory is another, gets none, nor does a person whose access was revoked.
func (b api) reissue(ctx context.Context, c rpc.Caller, req *forestallpb.EnrollRequest) (*forestallpb.EnrollResponse, error) {
	s, err := b.node.Read(ctx, consensus.Default)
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
	case len(b.keys().CAs) > 1 && !b.registered(b.keys(), c): // the old CA's key may have been stolen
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
	chain, key, err := b.sign(req, id, c.Scope)
	if err != nil {
		return nil, err
	}
	if key != c.Key {
		return nil, fmt.Errorf("renew the certificate of %s: %w: the request must use the certificate's existing key", c, forestall.ErrPermissionDenied)
	}
	b.log.Info("certificate renewed", "peer", c.String())
	return &forestallpb.EnrollResponse{
		Certificate: chain, Ca: b.keys().Bundle(), Cluster: s.ClusterID(), Environment: string(n.Environment),
	}, nil
}

// renewOwn keeps this server's own certificate from ending: it holds the CA.
func (s *Server) renewOwn(ctx context.Context) {
	s.identity.Renew(ctx, func(_ context.Context, request []byte) ([]byte, error) {
		if err := s.serves(); err != nil {
			return nil, err
		}
		return s.keys().Signer().Reissue(request, s.identity.Certificate().Leaf, tlsx.ServerValidity)
	})
}
