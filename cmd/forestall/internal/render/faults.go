package render

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/query"
)

// Faults describes the first few resources of g that are unhealthy or fail a probe, active instances
// first. Resources that are out of service count only if no instance is active.
func Faults(g *forestallpb.Group, probes []*forestallpb.ProbeResult) []string {
	var active, others []string
	down := !slices.ContainsFunc(g.GetResources(), query.IsActive)
	for _, r := range g.GetResources() {
		text, probe := r.GetId()+" is "+r.GetState(), failingProbe(r, probes)
		text += format.If(query.IsUnhealthy(r) && r.GetReason() != "", ": "+r.GetReason()) + format.If(probe != "", "; "+probe)
		switch {
		case r.GetStopped():
		case query.IsActive(r) && (query.IsUnhealthy(r) || probe != ""):
			active = append(active, text)
		case query.IsUnhealthy(r) && (down || query.InService(r)):
			others = append(others, text)
		}
	}
	return format.FirstFew(append(active, others...), 3)
}

// failingProbe describes the first probe of r that fails, or returns "".
func failingProbe(r *forestallpb.Resource, probes []*forestallpb.ProbeResult) string {
	var first *forestallpb.ProbeResult
	var nodes []string
	for _, p := range probes {
		if p.GetResource() != r.GetId() || p.GetResult() != "failing" {
			continue
		}
		if first = cmp.Or(first, p); p.GetProbe() == first.GetProbe() {
			nodes = append(nodes, p.GetNode())
		}
	}
	if first == nil {
		return ""
	}
	return "probe " + first.GetProbe() + " fails from " + strings.Join(nodes, ", ") + format.If(first.GetMessage() != "", ": "+first.GetMessage())
}

// IncompleteInstances returns a count such as "1 of 3 instances" if some are missing, and otherwise "".
// The state of a group with one instance already shows that.
func IncompleteInstances(running, declared int) string {
	return format.If(running < declared && declared > 1, fmt.Sprintf("%d of %d instances", running, declared))
}
