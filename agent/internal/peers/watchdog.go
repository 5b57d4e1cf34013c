package peers

import (
	"context"

	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
)

// ReleaseWatchdog records that the caller may disarm its watchdog (docs/adr/0320).
func (s *Server) ReleaseWatchdog(ctx context.Context, r *forestallpb.ReleaseWatchdogRequest) (*forestallpb.ReleaseWatchdogResponse, error) {
	node, _, err := s.caller(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.cfg.RecordRelease(node, r.GetSession()); err != nil {
		return nil, convert.Status(err).Err()
	}
	return &forestallpb.ReleaseWatchdogResponse{}, nil
}

// ReleaseWatchdog asks a witness to record the release of this node's watchdog session.
func (c *Client) ReleaseWatchdog(ctx context.Context, witness lease.Member, session uint64) error {
	conn, err := c.connect(witness)
	if err != nil {
		return err
	}
	_, err = conn.ReleaseWatchdog(ctx, &forestallpb.ReleaseWatchdogRequest{Session: session})
	return convert.FromError(err)
}
