package main

import (
	"context"
	"fmt"
	"io"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

// groupWatched returns the watched series of the group's first active resource.
func groupWatched(ctx context.Context, env *cli.Env, c *client.Client, g *forestallpb.Group) []*forestallpb.WatchedSeries {
	for _, r := range g.GetResources() {
		if (forestall.Resource{Role: forestall.Role(r.GetRole())}).IsActive() {
			// The resource may have been removed since. The group is still worth showing.
			if found, err := c.GetResource(ctx, &forestallpb.GetResourceRequest{Id: r.GetId(), Consistency: env.Consistency}); err == nil {
				return found.GetWatched()
			}
		}
	}
	return nil
}

func nodeScore(n *forestallpb.Node) string {
	return format.If(n.GetRisk() != nil, fmt.Sprintf("%.0f", n.GetRisk().GetPercent()))
}

func drawNodeRisk(w io.Writer, n *forestallpb.Node) {
	if n.GetRisk() == nil {
		return
	}
	fmt.Fprintf(w, "\nnode score %s%s\n", nodeScore(n), format.If(n.GetRisk().GetPercent() >= forestall.RiskyNodePercent, "; placement avoids this node"))
	for _, c := range n.GetRisk().GetWhy() {
		fmt.Fprintf(w, "  %3.0f  %s  %s\n", c.GetPercent(), c.GetSignal(), c.GetReason())
	}
}
