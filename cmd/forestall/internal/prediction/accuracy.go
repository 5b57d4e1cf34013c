package prediction

import (
	"cmp"
	"fmt"
	"io"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/metricinput"
	"github.com/forestall/forestall/internal/series/forecastwire"
)

// drawModels states how a cluster's earlier forecasts turned out. With all, it adds a row for each model.
func drawModels(w io.Writer, r *forestallpb.ListForecastsResponse, all bool) {
	if len(r.GetModels()) == 0 {
		return
	}
	fmt.Fprintf(w, "\n%s\n", metricinput.DescribeAccuracy(forecastwire.FromAccuracy(r.GetAccuracy())))
	if !all {
		return
	}
	share := func(part, whole uint32) string { return format.If(whole > 0, fmt.Sprintf("%d of %d", part, whole)) }
	var rows [][]string
	for _, m := range r.GetModels() {
		a := m.GetAccuracy()
		rows = append(rows, []string{
			cmp.Or(m.GetWorkload(), "(host)"), m.GetKind(), m.GetStatus(), share(a.GetCovered(), a.GetReached()), share(a.GetTrueAlerts(), a.GetTrueAlerts()+a.GetFalseAlerts()),
			format.If(m.GetGain() != 0, fmt.Sprintf("%+.1f %% on %d trials", 100*m.GetGain(), m.GetTestedTrials())),
		})
	}
	fmt.Fprintln(w)
	format.Table(w, "WORKLOAD KIND MODEL WITHIN-INTERVAL TRUE-ALERTS GAIN-OF-REFIT", rows)
}
