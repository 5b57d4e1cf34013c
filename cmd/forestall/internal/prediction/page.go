package prediction

import (
	"bytes"
	"cmp"
	_ "embed" // for the page's template
	"fmt"
	"html/template"
	"os"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/cmd/forestall/internal/cli"
	"github.com/forestall/forestall/cmd/forestall/internal/format"
	"github.com/forestall/forestall/cmd/forestall/internal/metricinput"
	"github.com/forestall/forestall/internal/series/usage"
	"github.com/forestall/forestall/scoring/outlook"
)

//go:embed page.html
var pageTemplate string

// page is the content of the file that --html writes. The file loads nothing and has no scripts.
type page struct {
	Summary                  string
	now                      time.Time // as for drawTable
	forecasts                []*forestallpb.SeriesForecast
	assumptions, notForecast []usage.Note
}

// card presents one forecast.
type card struct {
	Title, Status, Headline string
	Details                 []string
	Chart                   chart
}

// Cards is called by the template.
func (p page) Cards() (all []card) {
	for _, f := range p.forecasts {
		c := card{Title: f.GetSeries() + " of " + ownerOf(f), Status: f.GetStatus(), Headline: format.Words(f.GetStatus()), Chart: chartOf(f)}
		if f.GetResource() == "" {
			c.Title = f.GetSeries() + " on " + f.GetNode()
		}
		used := fmt.Sprintf("%s of %s used (%.0f %%).", quantity(f.GetValue(), f.GetUnit()), quantity(f.GetLimit(), f.GetUnit()), 100*f.GetValue()/f.GetLimit())
		c.Details = []string{cmp.Or(f.GetReason(), used)}
		if f.GetStatus() == outlook.RunningOut {
			c.Headline = "reaches the limit " + limitText(f, p.now)
			c.Details = append(c.Details, fmt.Sprintf("80 %% interval: %s to %s.", minuteText(f.GetEarliest()), minuteText(f.GetLatest())),
				fmt.Sprintf("Confidence: %.0f %%.", 100*f.GetConfidence()))
		}
		var risks []string
		for _, r := range f.GetRisks() {
			risks = append(risks, fmt.Sprintf("%.0f %% within %s", 100*r.GetProbability(), format.Count(int(r.GetWithinSeconds()/86400), "day")))
		}
		if risks != nil {
			c.Details = append(c.Details, "Risk: "+strings.Join(risks, ", ")+".")
		}
		if plan := f.GetPlan(); plan != nil {
			c.Details = append(c.Details, "Plan: "+plan.GetSummary())
		}
		all = append(all, c)
	}
	return all
}

// Assumptions is called by the template.
func (p page) Assumptions() []metricinput.NoteGroup { return metricinput.GroupNotes(p.assumptions) }

// NotForecast is called by the template.
func (p page) NotForecast() []metricinput.NoteGroup { return metricinput.GroupNotes(p.notForecast) }

// writePage writes p if --html is set.
func (o forecastOptions) writePage(env *cli.Env, p page) error {
	if o.html == "" {
		return nil
	}
	var b bytes.Buffer
	if err := template.Must(template.New("").Parse(pageTemplate)).Execute(&b, p); err != nil {
		return fmt.Errorf("--html: %w", err)
	}
	if err := os.WriteFile(o.html, b.Bytes(), 0o644); err != nil {
		return fmt.Errorf("--html: %w", err)
	}
	fmt.Fprintln(env.Err, "charts:", o.html)
	return nil
}
