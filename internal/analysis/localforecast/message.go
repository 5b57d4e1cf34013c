package localforecast

import (
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/forestall/forestall/agent/collect"
	"github.com/forestall/forestall/agent/evidence"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/series/forecastwire"
	"github.com/forestall/forestall/internal/series/history"
	"github.com/forestall/forestall/internal/series/usage"
	"github.com/forestall/forestall/scoring/outlook"
)

func timestamp(seconds int64) *timestamppb.Timestamp { return &timestamppb.Timestamp{Seconds: seconds} }

// message describes the last row of g and its forecast, as a cluster lists them.
func message(node string, g *usage.Gauge, t *outlook.Tracker, f outlook.Forecast) *forestallpb.SeriesForecast {
	last := g.Last()
	m := &forestallpb.SeriesForecast{
		Node: node, Resource: g.Place, Series: g.Name, Status: outlook.Steady, Value: last.Value, Limit: last.Limit, Unit: g.Unit, At: timestamp(last.At),
		NearlyFull: t.Full(last.At, last.Value, last.Limit), HistorySince: timestamp(t.History.Start()),
		Reason: evidence.DescribeOutlook(collect.Sample{Series: g.Name, Value: last.Value, Limit: last.Limit, Unit: g.Unit}, f, time.Unix(last.At, 0)),
	}
	span := history.Retention
	forecastwire.SetForecast(m, f)
	switch {
	case f.Confidence >= outlook.Likely:
		m.Status = outlook.RunningOut
		span = max(history.Day, 48*typicalStep(g.Rows), 2*f.Lasted, 4*f.Period, 3*(f.Expected-last.At))
	case m.GetNearlyFull():
		m.Status = outlook.NearlyFull
	}
	m.Chart = forecastwire.Chart(t.History.Chart(last.At, span))
	return m
}
