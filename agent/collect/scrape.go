package collect

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"slices"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"github.com/forestall/forestall"
)

// The bounds of one scrape.
const (
	scrapeTimeout  = 500 * time.Millisecond
	maxScrapeBytes = 8 << 20
	maxScrapeKept  = 1 << 20 // of the lines that are wanted
)

// scraper turns the workload's own metrics into what every service has:
// requests, errors, latency, and the gauges that have a limit. Other metrics
// are not read: they have no direction, and parsing them would cost more than
// everything else here.
type scraper struct {
	client *http.Client
	url    string
	spec   forestall.MetricsSpec
	want   map[string]struct{} // names of sample lines
	kept   bytes.Buffer
	buf    *bufio.Reader

	requests, errors floatCounter
	buckets          []bucket // of the last scrape, by bound
	bucketsAt        time.Time
	limit            float64 // seconds: the callers' time limit
	names            map[string]string
	families         map[string]*dto.MetricFamily // of the newest scrape; nil when it failed
	at               time.Time
}

type bucket struct{ bound, count float64 }

type floatCounter struct {
	last float64
	at   time.Time
}

func (c *floatCounter) rate(v float64, at time.Time) (float64, bool) {
	before := *c
	c.last, c.at = v, at
	seconds := at.Sub(before.at).Seconds()
	if before.at.IsZero() || !(v >= before.last) || seconds <= 0 {
		return 0, false
	}
	return (v - before.last) / seconds, true
}

func newScraper(spec forestall.GroupSpec, address string) *scraper {
	m := spec.Metrics
	c := &scraper{
		url:  "http://" + address + m.Path,
		spec: m, limit: spec.CallerTimeout.D().Seconds(),
		want: map[string]struct{}{}, names: map[string]string{},
		buf: bufio.NewReaderSize(nil, 32<<10),
		client: &http.Client{
			Transport: &http.Transport{
				DialContext:            (&net.Dialer{Timeout: scrapeTimeout}).DialContext,
				MaxConnsPerHost:        1,
				IdleConnTimeout:        time.Minute,
				DisableCompression:     true, // on the same host bytes are cheaper than inflating
				MaxResponseHeaderBytes: 16 << 10,
			},
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		},
	}
	for _, name := range []string{m.Requests, m.Errors} {
		c.want[name] = struct{}{}
	}
	for _, suffix := range []string{"", "_bucket", "_sum", "_count"} {
		c.want[m.Latency+suffix] = struct{}{}
	}
	for _, l := range m.Limits {
		c.want[l.Metric] = struct{}{}
		c.names[l.Metric] = "app." + seriesName(l.Metric)
	}
	delete(c.want, "")
	return c
}

// seriesName makes a metric's name one word of a series: a-z, 0-9 and _.
func seriesName(metric string) string {
	b := []byte(metric)
	for i, c := range b {
		switch {
		case c >= 'A' && c <= 'Z':
			b[i] = c | 0x20
		case c >= 'a' && c <= 'z', c >= '0' && c <= '9':
		default:
			b[i] = '_'
		}
	}
	return string(b)
}

// fits reports whether c still scrapes what t says.
func (c *scraper) fits(t *Target) bool {
	m := t.Spec.Metrics
	return c.url == "http://"+t.Address+m.Path && c.limit == t.Spec.CallerTimeout.D().Seconds() &&
		c.spec.Requests == m.Requests && c.spec.Errors == m.Errors && c.spec.Latency == m.Latency && slices.Equal(c.spec.Limits, m.Limits)
}

func (c *scraper) close() { c.client.CloseIdleConnections() }

// fetch gets and parses the metrics; families is nil when that failed.
func (c *scraper) fetch(ctx context.Context) error {
	c.families = nil
	ctx, cancel := context.WithTimeout(ctx, scrapeTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, c.url, nil)
	if err != nil {
		return fmt.Errorf("scrape: %w", err)
	}
	req.Header.Set("Accept", "text/plain;version=0.0.4")
	resp, err := c.client.Do(req)
	if err != nil {
		return fmt.Errorf("scrape: %w", err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("scrape %s: HTTP status %s", c.url, resp.Status)
	}
	c.at = time.Now()
	if err := c.parse(resp.Body); err != nil {
		return fmt.Errorf("scrape %s: %w", c.url, err)
	}
	return nil
}

var errTooLong = errors.New("the response exceeds 8 MiB, or the selected metrics exceed 1 MiB")

// parse reads the text format 0.0.4, but hands only the lines of wanted
// metrics to the parser. After an error there are no families.
func (c *scraper) parse(r io.Reader) (err error) {
	c.families = nil
	c.kept.Reset()
	all := io.LimitedReader{R: r, N: maxScrapeBytes}
	c.buf.Reset(&all)
	for {
		text, err := c.buf.ReadSlice('\n')
		if err == bufio.ErrBufferFull { // one line of 32 KiB: none of ours
			for err == bufio.ErrBufferFull {
				_, err = c.buf.ReadSlice('\n')
			}
			text = nil
		}
		if len(text) > 0 && c.wanted(text) {
			c.kept.Write(text)
			if text[len(text)-1] != '\n' {
				c.kept.WriteByte('\n') // the parser wants it
			}
			if c.kept.Len() > maxScrapeKept {
				return errTooLong
			}
		}
		if err == io.EOF {
			break
		}
		if err != nil {
			return err
		}
	}
	if all.N == 0 {
		return errTooLong
	}
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(&c.kept)
	if err != nil {
		return err
	}
	c.families = families
	return nil
}

// wanted reports whether a line is of a wanted metric: its sample, or its TYPE.
func (c *scraper) wanted(text []byte) bool {
	if text[0] == '#' {
		rest, ok := bytes.CutPrefix(text, []byte("# TYPE "))
		if !ok {
			return false
		}
		text = rest
	}
	end := bytes.IndexAny(text, "{ \t\n")
	if end <= 0 {
		return false
	}
	_, ok := c.want[string(text[:end])] // looked up without allocation
	return ok
}

// report adds what the newest scrape says.
func (c *scraper) report(s *sink) {
	if c.families == nil {
		return
	}
	if v, ok := sum(c.families[c.spec.Requests]); ok {
		if rate, ok := c.requests.rate(v, c.at); ok {
			s.add("app.requests", rate, 0, "per_second", RoleRequests)
		}
	}
	if v, ok := sum(c.families[c.spec.Errors]); ok {
		if rate, ok := c.errors.rate(v, c.at); ok {
			s.add("app.errors", rate, 0, "per_second", RoleErrors)
		}
	}
	if p99, ok := c.latency(c.families[c.spec.Latency]); ok {
		s.add("app.latency_p99", p99, c.limit, "seconds", RoleLatency)
	}
	for _, l := range c.spec.Limits {
		if v, ok := largest(c.families[l.Metric]); ok {
			s.add(c.names[l.Metric], v, l.Limit, "count", RoleUsage)
		}
	}
}

// value is the number of a counter, gauge or untyped metric.
func value(m *dto.Metric) (float64, bool) {
	switch {
	case m.Counter != nil:
		return m.Counter.GetValue(), true
	case m.Gauge != nil:
		return m.Gauge.GetValue(), true
	case m.Untyped != nil:
		return m.Untyped.GetValue(), true
	default:
		return 0, false
	}
}

// sum adds up all label sets of a family.
func sum(f *dto.MetricFamily) (total float64, ok bool) {
	for _, m := range f.GetMetric() {
		if v, is := value(m); is {
			total, ok = total+v, true
		}
	}
	return total, ok
}

// largest is the label set with the highest value: the one nearest a limit.
func largest(f *dto.MetricFamily) (top float64, ok bool) {
	for _, m := range f.GetMetric() {
		if v, is := value(m); is && (!ok || v > top) {
			top, ok = v, true
		}
	}
	return top, ok
}

// latency is the 99th percentile of what was observed since the last scrape;
// false when nothing was.
func (c *scraper) latency(f *dto.MetricFamily) (float64, bool) {
	if f.GetType() == dto.MetricType_SUMMARY {
		return summaryQuantile(f, 0.99)
	}
	now := merge(f)
	before, at := c.buckets, c.bucketsAt
	c.buckets, c.bucketsAt = now, c.at
	if at.IsZero() || len(now) == 0 || len(now) != len(before) {
		return 0, false
	}
	delta := make([]bucket, len(now))
	for i := range now {
		delta[i] = bucket{now[i].bound, now[i].count - before[i].count}
		if now[i].bound != before[i].bound || !(delta[i].count >= 0) { // begun anew
			return 0, false
		}
	}
	return quantile(0.99, delta)
}

// merge adds up the cumulative buckets of all label sets, by bound.
func merge(f *dto.MetricFamily) []bucket {
	var out []bucket
	for _, m := range f.GetMetric() {
		for _, b := range m.GetHistogram().GetBucket() {
			bound, count := b.GetUpperBound(), float64(b.GetCumulativeCount())
			if math.IsNaN(bound) {
				continue
			}
			i, found := slices.BinarySearchFunc(out, bound, func(b bucket, v float64) int {
				switch {
				case b.bound < v:
					return -1
				case b.bound > v:
					return 1
				}
				return 0
			})
			if found {
				out[i].count += count
			} else {
				out = slices.Insert(out, i, bucket{bound, count})
			}
		}
	}
	return out
}

// quantile interpolates within cumulative buckets as Prometheus'
// histogram_quantile does: linearly, from 0 in the first; in the last, open one
// it is the highest bound known.
func quantile(q float64, cumulative []bucket) (float64, bool) {
	n := len(cumulative)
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

func summaryQuantile(f *dto.MetricFamily, q float64) (worst float64, ok bool) {
	for _, m := range f.GetMetric() {
		for _, p := range m.GetSummary().GetQuantile() {
			if v := p.GetValue(); p.GetQuantile() == q && !math.IsNaN(v) && (!ok || v > worst) {
				worst, ok = v, true
			}
		}
	}
	return worst, ok
}
