package scaling

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/demand"
	"github.com/forestall/forestall/scoring/outlook"
)

const (
	// Source marks the forecasts of this package.
	Source = "demand"
	// Series is the demand against the capacity. seriesAfterLoss compares it with what is left after losing a host.
	Series, seriesAfterLoss = "requests", "requests.after_host_loss"

	// A forecast has the confidence Clear if the demand exceeds the capacity by more than the capacity's error.
	// These two values are grades, not measured frequencies.
	Clear, marginal = 0.9, 0.6
	// full is the share of the capacity that counts as all of it. Clients that wait for their responses never exceed it.
	full       = 0.95
	chartSteps = 120
)

// Forecasts returns the rows of the selected groups whose capacity is known.
func (c *Controller) Forecasts(selected func(forestall.GroupID) bool, charts bool, now time.Time) (all []*forestallpb.SeriesForecast) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, t := range c.groups {
		capacity, _ := t.State().Capacity.Effective()
		if capacity == 0 || len(t.supply.routed) == 0 || !t.measured(now) || t.Unexplained() || !selected(id) { // an outage is no overload
			continue
		}
		for _, f := range t.forecasts(capacity, now) {
			if f.Group = string(id); f.Plan != nil {
				f.Plan.Groups = []string{f.Group}
			}
			if all = append(all, f); charts {
				f.Chart = t.chart(f.GetHistorySince())
			}
		}
	}
	return all
}

func (t *group) forecasts(capacity float64, now time.Time) []*forestallpb.SeriesForecast {
	n, obstacle := len(t.supply.routed), t.obstacle()
	f := t.against(Series, capacity*float64(n), "alert only: "+obstacle, now)
	if obstacle == "" && f.Plan != nil {
		f.Plan.Summary, f.Plan.Automatic = fmt.Sprintf("add instances, up to %d", t.supply.most), true
		plan := fmt.Sprintf("%s, which will be too few; %s", f.Plan.Summary, raiseMax)
		if beyond := t.against(Series, capacity*float64(t.supply.most), plan, now); beyond.Plan != nil {
			f = beyond
		}
	}
	rows := []*forestallpb.SeriesForecast{f}
	if left := t.supply.afterLoss; left > 0 && left < n && obstacle != "" {
		if loss := t.against(seriesAfterLoss, capacity*float64(left), "no alert: add a standby or an instance on another host", now); loss.Plan != nil {
			rows = append(rows, loss)
		}
	}
	return rows
}

// against forecasts the demand against a limit. The row has the given plan if the limit is in sight.
func (t *group) against(series string, limit float64, plan string, now time.Time) *forestallpb.SeriesForecast {
	_, afterLoss := t.hostLoss()
	f := &forestallpb.SeriesForecast{
		Source: Source, Series: series, Status: outlook.Steady, Value: t.Rate(), Limit: limit, Unit: "per_second", Cause: string(forestall.CauseWorkload),
		At: timestamppb.New(t.sampledAt), HistorySince: timestamppb.New(t.since), HorizonSeconds: uint32(t.Horizon().Seconds()),
	}
	if h := t.History(); len(h.Rates) > 0 {
		f.HistorySince = timestamppb.New(h.Start())
	}
	c, inSight := t.Crossing(limit)
	if t.Rate() >= full*limit {
		c, inSight = demand.Crossing{Earliest: now, Expected: now, Latest: now, Clear: t.Rate() > 1.1*limit}, true
	}
	if f.Reason = t.usage() + "; " + describe(c) + afterLoss; !inSight {
		return f
	}
	f.Status, f.Plan, f.PeriodSeconds = outlook.RunningOut, &forestallpb.ForecastPlan{Summary: plan}, uint32(c.Period.Seconds())
	f.Earliest, f.Expected, f.Latest = timestamppb.New(c.Earliest), timestamppb.New(c.Expected), timestamppb.New(c.Latest)
	f.HorizonSeconds = max(f.HorizonSeconds, uint32(max(time.Minute, c.Latest.Sub(now)).Seconds()))
	if f.Confidence = marginal; c.Clear {
		f.Confidence = Clear
	}
	return f
}

// describe returns what takes the demand to the limit, as a clause with its separator.
func describe(c demand.Crossing) string {
	peak := "daily"
	if c.Period > 24*time.Hour {
		peak = "weekly"
	}
	switch {
	case c.Slope > 0:
		return fmt.Sprintf("the demand rises by %s each minute; ", demand.Round(60*c.Slope))
	case c.Growth >= 0.001:
		return fmt.Sprintf("the %s peak grows by %.1f %% a day; ", peak, 100*c.Growth)
	case c.Period > 0:
		return fmt.Sprintf("the %s peak reaches the limit; ", peak)
	}
	return ""
}

func (t *group) chart(start *timestamppb.Timestamp) *forestallpb.ForecastChart {
	c := &forestallpb.ForecastChart{Start: start}
	step := t.History().Ranges(chartSteps, func(i int, low, high float64) {
		c.Steps, c.Lows, c.Highs = append(c.Steps, uint32(i)), append(c.Lows, float32(low)), append(c.Highs, float32(high))
	})
	c.StepSeconds = uint32(step.Seconds())
	return c
}
