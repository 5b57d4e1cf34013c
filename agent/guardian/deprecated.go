//go:build linux

package guardian

import (
	"context"
	"log/slog"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// This file keeps released names that have been replaced.

// Deprecated: Use [ErrRevoked].
var ErrBurned = ErrRevoked

// Deprecated: Use Init.
func (g Group) Born(n uint64) Group {
	return g.Init(n)
}

// Deprecated: Use Advance.
func (g Group) Look(now Clock) Group {
	return g.Advance(now)
}

// Deprecated: Use BreakGlass.
func (g Group) Break(b forestall.BreakGlassPromotion) (Group, error) {
	return g.BreakGlass(b)
}

// Deprecated: Use GrantToPeer.
func (g Group) Promise(epoch uint64, ttl time.Duration, round uint64) (Group, error) {
	return g.GrantToPeer(epoch, ttl, round)
}

// Deprecated: Use ReleasePeerGrant.
func (g Group) Acquit(round uint64) Group {
	return g.ReleasePeerGrant(round)
}

// Deprecated: Use StopPeerGrants.
func (g Group) Withhold(epoch uint64) (Group, error) {
	return g.StopPeerGrants(epoch)
}

// Deprecated: Use PeerGrantLeft.
func (g Group) Bound() time.Duration {
	return g.PeerGrantLeft()
}

// Deprecated: Use [PeerGrant].
type Promise = PeerGrant

// Deprecated: Use WaitForExit.
func (c *Client) Outlast(ctx context.Context) {
	c.WaitForExit(ctx)
}

// Mate is Backup with only the required settings.
//
// Deprecated: Use [Backup].
func Mate(ctx context.Context, dir string, page *Page, stop func(context.Context, forestall.ResourceID) error, log *slog.Logger) error {
	return Backup(ctx, Config{Dir: dir, Page: page, Stop: stop, Log: log})
}
