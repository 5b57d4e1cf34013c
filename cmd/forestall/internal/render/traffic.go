package render

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
)

// EndpointShare returns three table cells for an endpoint of g: its share of the route's weight as
// a bar and as a percentage, and a note.
func EndpointShare(g *forestallpb.Group, e *forestallpb.Endpoint) []string {
	if why := notServing(g, e.GetResource()); why != "" {
		return []string{format.Bar(0), "-", "not serving: " + why}
	}
	var total int32
	for _, other := range g.GetRoute().GetEndpoints() {
		if notServing(g, other.GetResource()) == "" {
			total += other.GetWeight()
		}
	}
	share, decimals := 100*float64(e.GetWeight())/float64(max(1, total)), 0
	if share > 0 && share < 1 { // such as a canary among several instances
		decimals = 2
	}
	note := cmp.Or(format.If(e.GetDraining(), "draining"), format.If(e.GetMirror(), "mirrored requests"), " ")
	return []string{format.Bar(share), fmt.Sprintf("%.*f %%", decimals, share), note}
}

// notServing returns the state of a resource that cannot serve, or "". Such a resource keeps its
// weight in the route until another one takes over.
func notServing(g *forestallpb.Group, id string) string {
	for _, r := range g.GetResources() {
		if state := forestall.State(r.GetState()); r.GetId() == id && (state == forestall.Failed || state == forestall.Stopped) {
			return strings.ToLower(r.GetState())
		}
	}
	return ""
}
