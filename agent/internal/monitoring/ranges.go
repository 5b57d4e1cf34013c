package monitoring

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"time"

	"github.com/prometheus/common/model"

	"github.com/forestall/forestall/internal/series/history"
)

const rangeTimeout = time.Minute

// rangeTiers lists the parameters of Prometheus range queries for each age of data, in
// seconds. The steps match those of history.Series. Each point is the minimum or maximum of
// its step, sampled at the given resolution.
var rangeTiers = [...]struct{ age, step, resolution, chunk int64 }{
	{6 * history.Hour, history.Minute, 15, history.Day},
	{15 * history.Day, 10 * history.Minute, 60, 5 * history.Day},
	{history.Retention, history.Hour, 60, history.Week},
}

func (s *Sources) instant(ctx context.Context, server, query string) ([]model.Sample, error) {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	return s.query(ctx, server, url.Values{"query": {query}})
}

// fetchHistory reads the minima and maxima of a single-series PromQL expression, going back in
// time from before. It stops at a gap of five days. After an error, it also returns the newer
// data that it has already read.
func (s *Sources) fetchHistory(ctx context.Context, server, expression string, before, now int64) (*history.Series, error) {
	const longestGap = 5 * history.Day
	var points []model.SamplePair
	var err error
	end, oldest := before, before
	for i, tier := range rangeTiers {
		coarser := rangeTiers[min(i+1, len(rangeTiers)-1)].step
		first := (now - tier.age) / coarser * coarser
		for err == nil && end > first && oldest-end < longestGap {
			end = (end + tier.step - 1) / tier.step * tier.step
			start := max(first, end-tier.chunk)
			var chunk []model.SamplePair
			if chunk, err = s.fetchExtremes(ctx, server, expression, start, end, tier.step, tier.resolution); len(chunk) > 0 {
				points, oldest = append(points, chunk...), max(start, chunk[0].Timestamp.Unix())
			}
			end = start
		}
	}
	slices.SortFunc(points, func(a, b model.SamplePair) int { return cmp.Compare(a.Timestamp, b.Timestamp) })
	series := new(history.Series)
	for _, p := range points {
		series.Add(p.Timestamp.Unix()-1, float64(p.Value)) // a point is dated at the end of its step
	}
	return series, err
}

// fetchExtremes returns the lows, and then the highs, of the steps from start until end.
func (s *Sources) fetchExtremes(ctx context.Context, server, expression string, start, end, step, resolution int64) (points []model.SamplePair, _ error) {
	ctx, cancel := context.WithTimeout(ctx, rangeTimeout)
	defer cancel()
	for _, function := range []string{"min_over_time", "max_over_time"} {
		form := url.Values{
			"query": {fmt.Sprintf("%s((%s)[%ds:%ds])", function, expression, step-1, resolution)},
			"start": {fmt.Sprint(start + step)}, "end": {fmt.Sprint(end)}, "step": {fmt.Sprint(step)},
		}
		var matrix model.Matrix
		err := s.call(ctx, server, "query_range", form, func(r result) error { return json.Unmarshal(r.Result, &matrix) })
		if err != nil || len(matrix) == 0 || matrix[0] == nil {
			return nil, err
		}
		points = append(points, slices.DeleteFunc(matrix[0].Values, func(p model.SamplePair) bool {
			return p.Timestamp.Unix() <= start || p.Timestamp.Unix() > end
		})...)
	}
	return points, nil
}
