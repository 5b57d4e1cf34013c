package render

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/internal/spec/specdiff"
)

// UnloadedSpec names the resources whose agents have not loaded the group's current spec.
func UnloadedSpec(g *forestallpb.Group) string {
	var names []string
	for _, r := range g.GetResources() {
		if r.GetConfigStatus() == string(specdiff.Applying) {
			names = append(names, r.GetId()+" on "+r.GetNode())
		}
	}
	return format.If(names != nil, "the spec is not yet loaded by "+strings.Join(names, ", "))
}

// RejectedConfig returns the first reload error among the group's resources.
func RejectedConfig(g *forestallpb.Group) string {
	for _, r := range g.GetResources() {
		if err := r.GetConfig().GetError(); err != "" {
			return r.GetId() + " rejected the configuration: " + err
		}
	}
	return ""
}

// Remedies shows whether each recent remedy removed its risk, newest first.
func Remedies(w io.Writer, g *forestallpb.Group) {
	var rows [][]string
	for _, r := range slices.Backward(g.GetRemedies()) {
		rows = append(rows, []string{r.GetSignal(), r.GetRemedy(), r.GetResult(), format.Ago(r.GetAt()), r.GetOperation(), strings.Join(strings.Fields(r.GetReason()), " ") + format.If(r.GetOutdated(), " (before a spec change)")})
	}
	if len(rows) > 0 {
		fmt.Fprintln(w, "\nremedies")
		format.Table(w, "SIGNAL REMEDY RESULT TRIED OPERATION DETAIL", rows)
	}
}

// LostWeights draws the endpoints whose weight a router has reduced, with the reasons.
func LostWeights(w io.Writer, all []*forestallpb.LostWeight) {
	for _, l := range all {
		fmt.Fprintf(w, "  the router on %[1]s reduced the weight of %[3]s by %[2]s %%: %[4]s\n", l.GetNode(), format.Percent(l.GetPercent()), l.GetResource(), l.GetWhy())
	}
}

// LocalTraffic draws the share of each environment's traffic that is served within it.
func LocalTraffic(w io.Writer, all []*forestallpb.NearWork) {
	for _, n := range all {
		fmt.Fprintf(w, "  %[2]s %% of the traffic from %[1]s is served locally\n", n.GetEnvironment(), format.Percent(n.GetPercent()))
	}
}
