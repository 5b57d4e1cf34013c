package forecastwire

import (
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// TimeLeft returns the dates of f as durations from now.
func TimeLeft(f *forestallpb.SeriesForecast, now time.Time) forestall.Forecast {
	return forestall.Forecast{
		Lower: forestall.Duration(f.GetEarliest().AsTime().Sub(now)), Median: forestall.Duration(f.GetExpected().AsTime().Sub(now)),
		Upper: forestall.Duration(f.GetLatest().AsTime().Sub(now)), Probability: f.GetConfidence(),
	}
}
