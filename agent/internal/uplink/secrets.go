package uplink

import (
	"context"

	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
)

// SyncSecrets exchanges the node's generated secrets with the leader.
func (s *Servers) SyncSecrets(ctx context.Context, r *forestallpb.SyncSecretsRequest) (*forestallpb.SyncSecretsResponse, error) {
	conn, err := s.pool.Get(s.leader())
	if err != nil {
		return nil, err
	}
	response, err := forestallpb.NewSecretsClient(conn).SyncSecrets(ctx, r)
	return response, convert.FromError(err)
}
