package query

import (
	"context"
	"slices"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
)

// Holds are those in force, for a table; JSON and YAML have them in status.
func Holds(ctx context.Context, env *cli.Env, c *client.Client) ([]*forestallpb.Hold, error) {
	if env.Output != "table" {
		return nil, nil
	}
	r, err := c.ListHolds(ctx, &forestallpb.ListHoldsRequest{Consistency: env.Consistency})
	return r.GetHolds(), err
}

// FilterHolds lists the holds of the fleet and of whatever on holds for.
func FilterHolds(holds []*forestallpb.Hold, on func(scope, name string) bool) []*forestallpb.Hold {
	return slices.DeleteFunc(slices.Clone(holds), func(h *forestallpb.Hold) bool {
		return h.GetScope() != string(forestall.ScopeFleet) && !on(h.GetScope(), h.GetName())
	})
}
