package metricinput

import (
	"fmt"

	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/scoring/outlook"
)

// DescribeAccuracy states in one or two lines how earlier forecasts turned out.
func DescribeAccuracy(a outlook.Accuracy) string {
	text := "Accuracy: no forecast has been checked yet. That needs a series that grows for 8 hours or more."
	if a.Forecasts > 0 {
		text = fmt.Sprintf("Accuracy: of %s of hypothetical limits, %.0f %% came true, at a mean confidence of %.0f %%.",
			format.Count(a.Forecasts, "forecast"), 100*float64(a.Reached)/float64(a.Forecasts), 100*a.Predicted/float64(a.Forecasts))
	}
	if a.Reached > 0 {
		text += fmt.Sprintf(" The 80 %% interval held %.0f %% of those.", 100*float64(a.Covered)/float64(a.Reached))
	}
	known, unknown := a.TrueAlerts+a.FalseAlerts, a.HiddenAlerts+a.OpenAlerts
	switch {
	case known > 0:
		text += fmt.Sprintf("\nAlerts: %d of %d came true.", a.TrueAlerts, known) + format.If(unknown > 0, fmt.Sprintf(" The outcome of %d more is open, or a move or restart hid it.", unknown))
	case unknown > 0:
		text += fmt.Sprintf("\nAlerts: the outcome of %d is open, or a move or restart hid it.", unknown)
	}
	return text
}
