package prediction

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/forestall/forestall/api/forestallpb"
)

func TestForecastOutput(t *testing.T) {
	now := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	in := func(hours time.Duration) *timestamppb.Timestamp { return timestamppb.New(now.Add(hours * time.Hour)) }
	steady := &forestallpb.SeriesForecast{Node: "n2", Resource: "shop-1", Series: "files.open", Status: "steady", Value: 1, Limit: 10, At: in(0), HistorySince: in(-3)}
	unseeded := &forestallpb.SeriesForecast{Node: "n2", Series: "host.disk.used", Status: "steady", Value: 1, Limit: 10, At: in(0), HistorySince: in(0), SeedingError: "status 401"}
	filling := &forestallpb.SeriesForecast{
		Node: "n1", Series: "host.disk.used", Status: "running_out", Value: 75, Limit: 100, At: in(0), HistorySince: in(-240), Confidence: 0.8, Expected: in(120), Reason: "it grows",
		Chart: &forestallpb.ForecastChart{Steps: []uint32{0, 1, 3}, Highs: []float32{0, 50, 100}},
		Plan:  &forestallpb.ForecastPlan{Summary: "switch over", Groups: []string{"db", "shop"}, MoveAt: in(100)},
	}
	for want, all := range map[string][]*forestallpb.SeriesForecast{
		`^No forecasts yet`: nil,
		`(?s)^Nothing is forecast to run out.*shop-1 +n2 +files.open +10 %.*steady.*3h\n.*set monitoring.prometheus`: {steady},
		`Cannot seed the history of host.disk.used of n2: status 401\n$`:                                             {steady, unseeded},
		`\(host\) +n1 +host.disk.used +75 % +▁▅·█ +around 2026-03-06 12:00 UTC \(in 5d\) +80 % +- +10d\n`:            {filling},
		`\nn1: it grows\n  Affects: db, shop\n  Plan: switch over\n  Move due: 2026-03-05 16:00 UTC \(in 4d\)\n$`:    {filling, steady},
	} {
		var out strings.Builder
		if drawForecasts(&out, all, now); !regexp.MustCompile(want).MatchString(out.String()) {
			t.Errorf("no match for %s in:\n%s", want, out.String())
		}
	}
}
