//go:build linux

package collect

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/spec/specref"
)

// query holds a metric selector from the group spec or, if the spec has none, the selectors of
// the standard metrics.
type query struct {
	field, text string // in the spec; text is empty if the series is detected
	selectors   []forestall.MetricSelector
	err         error // a spec stored by an earlier release can have an invalid selector
}

func newQuery(field, text string, standard ...string) query {
	q := query{field: field, text: text}
	if text != "" {
		standard = []string{text}
	}
	for _, candidate := range standard {
		var s forestall.MetricSelector
		if s, q.err = forestall.ParseMetricSelector(candidate); q.err == nil {
			q.selectors = append(q.selectors, s)
		}
	}
	return q
}

func withSuffix(names []string, suffix string) (out []string) {
	for _, name := range names {
		out = append(out, name+suffix)
	}
	return out
}

func value(m *dto.Metric) float64 { return m.GetUntyped().GetValue() }

func label(m *dto.Metric, name string) string {
	for _, l := range m.GetLabel() {
		if l.GetName() == name {
			return l.GetValue()
		}
	}
	return ""
}

// labelKey identifies a series within its metric.
func labelKey(m *dto.Metric) string {
	slices.SortFunc(m.Label, func(a, b *dto.LabelPair) int { return cmp.Compare(a.GetName(), b.GetName()) })
	var b strings.Builder
	for _, l := range m.GetLabel() {
		b.WriteString("\xff" + l.GetName() + "=" + l.GetValue())
	}
	return b.String()
}

// first returns the first of q's metrics that has matching series, with those series. If
// none matches, name is the first metric that exists, if any.
func (c *scraper) first(q query, suffix string) (name string, series []*dto.Metric) {
	for _, s := range q.selectors {
		all := c.families[s.Name+suffix].GetMetric()
		for _, m := range all {
			if s.Matches(func(name string) string { return label(m, name) }) {
				series = append(series, m)
			}
		}
		if len(series) > 0 {
			return s.Name + suffix, series
		}
		if name == "" && (len(all) > 0 || c.declares(s.Name) || c.declares(strings.TrimSuffix(s.Name, "_count"))) {
			name = s.Name + suffix
		}
	}
	return name, nil
}

// counterState is the last value of one series, and its increase in that scrape.
type counterState struct {
	value, increase float64
	at              time.Time
}

// isCount reports whether m's value is valid for a counter.
func isCount(m *dto.Metric) bool { return value(m) >= 0 && !math.IsInf(value(m), 0) }

// increase returns how much a series rose since the previous scrape. A series that is
// new or was reset counts from zero. Resets are only visible before series are summed.
func (c *scraper) increase(name string, m *dto.Metric) float64 {
	key, v := name+labelKey(m), value(m)
	if !isCount(m) {
		return 0
	}
	state, known := c.counters[key]
	if !state.at.Equal(c.at) {
		switch {
		case known && !state.at.Equal(c.previous): // it was absent, so the interval is unknown
			state.increase = 0
		case v < state.value:
			state.increase = v
		default:
			state.increase = v - state.value
		}
		state.value, state.at = v, c.at
		c.counters[key] = state
	}
	return state.increase
}

func (c *scraper) totalIncrease(name string, series []*dto.Metric) (sum float64) {
	for _, m := range series {
		sum += c.increase(name, m)
	}
	return sum
}

// report adds the series of the latest scrape, and records which of them are missing.
func (c *scraper) report(s *sink) {
	if c.families == nil {
		return
	}
	c.status = c.status[:0]
	c.reportRates(s)
	c.reportLatency(s)
	for i, q := range c.limits {
		series, limit := c.limitSeries[i], c.spec.Limits[i].Limit
		name, found := c.first(q, "")
		if len(found) == 0 {
			c.absent(series, q, name)
			continue
		}
		unit := "count"
		if strings.HasSuffix(name, "_bytes") {
			unit = "bytes"
		}
		highest := value(slices.MaxFunc(found, func(a, b *dto.Metric) int { return cmp.Compare(value(a), value(b)) }))
		if math.IsNaN(highest) || math.IsInf(highest, 0) {
			c.status.note(series, forestall.WatchMissing, fmt.Sprintf("%s: %s: the value is not a finite number", q.field, q.text))
		} else if h := c.limitHeaps[i]; h != nil {
			h.sample(series, heapUsage{total: highest, limit: limit}, s)
			continue
		}
		s.add(series, highest, limit, unit, RoleUsage)
	}
	c.reportStandard(s)
	c.previous = c.at
	maps.DeleteFunc(c.counters, func(_ string, v counterState) bool {
		return c.at.Sub(v.at) > 5*time.Minute || len(c.counters) > maxCounters && v.at.Before(c.at)
	})
}

// absent records why q matches no series. name is the name of the selected metric if the
// endpoint exports it.
func (c *scraper) absent(series string, q query, name string) {
	problem := specref.WithoutQuery(c.spec.Path) + " has no such metric; correct the name, or export it from the start"
	switch {
	case q.text == "":
		c.status.note(series, forestall.NotWatched, "no standard metric was found; set "+q.field)
		return
	case q.err != nil:
		problem = q.err.Error()
	case name != "":
		problem = "no series of " + name + " matches; check the labels"
	}
	c.status.note(series, forestall.WatchMissing, fmt.Sprintf("%s: %s: %s", q.field, q.text, problem))
}

func (c *scraper) reportRates(s *sink) {
	rate := func(series string, role Role, name string, found []*dto.Metric, detail string) {
		if len(found) > 0 && !slices.ContainsFunc(found, isCount) {
			c.status.note(series, forestall.WatchMissing, name+" is negative or not a finite number")
			return
		}
		c.status.note(series, forestall.Watched, detail)
		if sum := c.totalIncrease(name, found); !c.previous.IsZero() && c.at.After(c.previous) {
			s.add(series, sum/c.at.Sub(c.previous).Seconds(), 0, "per_second", role)
		}
	}
	name, requests := c.first(c.requests, "")
	counted := len(requests) > 0 || name != "" && (c.requests.text == "" || c.families[name] == nil)
	if counted {
		rate("app.requests", RoleRequests, name, requests, cmp.Or(c.requests.text, name))
	} else {
		c.absent("app.requests", c.requests, name)
	}
	if c.errors.text == "" {
		for _, status := range statusLabels {
			if counted && c.hasLabel(name, status) {
				failed := slices.DeleteFunc(requests, func(m *dto.Metric) bool { return !serverError(label(m, status)) })
				rate("app.errors", RoleErrors, name, failed, "server errors in "+name+", by the label "+status)
				return
			}
		}
	}
	// Most metrics libraries create a labelled error series only when the first error occurs.
	name, failed := c.first(c.errors, "")
	switch {
	case len(failed) > 0:
		rate("app.errors", RoleErrors, name, failed, c.errors.text)
	case name != "" && (c.families[name] == nil || !slices.ContainsFunc(c.errors.selectors[0].Labels(), func(l string) bool { return !c.hasLabel(name, l) })):
		rate("app.errors", RoleErrors, name, nil, c.errors.text+"; no series matches yet, which counts as no errors")
	default:
		c.absent("app.errors", c.errors, name)
	}
}

func (c *scraper) hasLabel(metric, name string) bool {
	return slices.ContainsFunc(c.families[metric].GetMetric(), func(m *dto.Metric) bool { return label(m, name) != "" })
}

func serverError(status string) bool {
	return len(status) == 3 && status[0] == '5' || slices.Contains(grpcServerErrors, status)
}

// reportLatency adds the 99th percentile since the previous scrape. Without bucket bounds or
// that quantile, which is Micrometer's default, it adds the mean.
func (c *scraper) reportLatency(s *sink) {
	add := func(series, name string, v float64, ok bool) {
		if c.measured = c.measured || ok; !c.measured {
			c.status.note(series, forestall.NotWatched, name+" has measured no request yet")
			return
		}
		if c.status.note(series, forestall.Watched, name); ok {
			if c.latency.text == "" { // may include long polls and downloads, which outlast caller_timeout
				s.doubt = unconfirmed
			}
			s.add(series, v, c.limit, "seconds", RoleLatency)
		}
	}
	count, counts := c.first(c.latency, "_count")
	sum, sums := c.first(c.latency, "_sum")
	requests := c.totalIncrease(count, counts)
	mean, hasMean := c.totalIncrease(sum, sums)/requests, requests > 0 && !c.previous.IsZero()
	name, series := c.first(c.latency, "_bucket")
	if buckets := c.mergeBuckets(name, series); len(buckets) > 0 && !math.IsInf(buckets[0].bound, 1) {
		v, ok := quantile(0.99, buckets)
		if last := len(buckets) - 1; hasMean && last > 0 && v == buckets[last-1].bound { // the open bucket hides how slow they are
			v = max(v, mean)
		}
		add("app.latency_p99", name, v, ok && !c.previous.IsZero())
		return
	}
	name, series = c.first(c.latency, "")
	if series = slices.DeleteFunc(series, func(m *dto.Metric) bool { return label(m, "quantile") != "0.99" }); len(series) > 0 {
		worst := value(slices.MaxFunc(series, func(a, b *dto.Metric) int { return cmp.Compare(value(a), value(b)) }))
		add("app.latency_p99", name, worst, !math.IsNaN(worst) && !math.IsInf(worst, 0))
		return
	}
	switch {
	case len(counts) > 0 && !slices.ContainsFunc(sums, isCount):
		state := forestall.WatchMissing
		if c.latency.text == "" {
			state = forestall.NotWatched
		}
		c.status.note("app.latency_mean", state, count+" has no buckets with bounds, no 0.99 quantile and no sum")
	case len(counts) > 0:
		add("app.latency_mean", strings.TrimSuffix(count, "_count"), mean, hasMean)
	case c.families[name] != nil && c.families[count] == nil && c.latency.text != "":
		c.status.note("app.latency_p99", forestall.WatchMissing, "metrics.latency: "+name+" is not a histogram or summary; declare a gauge in metrics.limits")
	case count != "" && c.families[count] == nil:
		add("app.latency_p99", name, 0, false)
	default:
		c.absent("app.latency_p99", c.latency, count)
	}
}

type bucket struct{ bound, count float64 }

// mergeBuckets sums the increases of all series by upper bound.
func (c *scraper) mergeBuckets(name string, series []*dto.Metric) (merged []bucket) {
	counts := map[float64]float64{}
	for _, m := range series {
		if bound, err := strconv.ParseFloat(label(m, "le"), 64); err == nil && !math.IsNaN(bound) {
			counts[bound] += c.increase(name, m)
		}
	}
	highest := 0.0
	for _, bound := range slices.Sorted(maps.Keys(counts)) {
		highest = max(highest, counts[bound]) // a reset can make the increases non-cumulative
		merged = append(merged, bucket{bound, highest})
	}
	return merged
}

// quantile interpolates within cumulative buckets as Prometheus'
// histogram_quantile does: linearly, from 0 in the first; in the last, open one
// it is the highest bound known.
func quantile(q float64, cumulative []bucket) (float64, bool) {
	n := len(cumulative)
	if n == 0 {
		return 0, false
	}
	total := cumulative[n-1].count
	if !(total > 0) {
		return 0, false
	}
	rank := q * total
	i := 0
	for i < n-1 && cumulative[i].count < rank {
		i++
	}
	low, below := 0.0, 0.0
	if i > 0 {
		low, below = cumulative[i-1].bound, cumulative[i-1].count
	}
	high := cumulative[i].bound
	if math.IsInf(high, 1) {
		return low, i > 0
	}
	inside := cumulative[i].count - below
	if inside <= 0 || high < low || i == 0 && high <= 0 {
		return high, true
	}
	return low + (high-low)*(rank-below)/inside, true
}
