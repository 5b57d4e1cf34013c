package main

import (
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

// groupState returns the state of g, marked if it is only the last known one.
func groupState(g *forestallpb.Group) string {
	return g.GetState() + format.If(g.GetStale(), " (stale)")
}
