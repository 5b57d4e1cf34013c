//go:build linux

package collect

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/forestall/forestall/api/forestall"
)

// Time and size limits for one scrape of a metrics endpoint.
const (
	scrapeTimeout  = 500 * time.Millisecond
	maxScrapeBytes = 8 << 20
	maxScrapeKept  = 1 << 20 // total size of the selected lines
	maxCounters    = 20_000  // above this, series that disappear are forgotten immediately
)

// scraper extracts requests, errors, latency and gauges with a limit from a workload's metrics
// endpoint. It skips other metrics: it is unknown whether their higher or lower values are
// worse, and parsing them would dominate the collector's cost.
type scraper struct {
	endpoint
	spec   forestall.MetricsSpec
	want   map[string]bool // metrics to parse; true if the spec names them
	kept   bytes.Buffer
	layout layout

	requests, errors, latency query
	heapUsed, heapMax         query
	limits                    []query
	limitSeries               []string     // the series name of each
	limitHeaps                []*heapGauge // nil for those that measure no heap
	limit                     float64      // caller_timeout in seconds

	families     map[string]*dto.MetricFamily // of the latest scrape; nil if it failed
	declared     bytes.Buffer                 // names from TYPE lines, between newlines
	declarations map[string]bool              // results of declares, while declaredSum is unchanged
	declaredSum  uint32
	at, previous time.Time
	counters     map[string]counterState
	pools        map[string]recentLow
	heap         *heapGauge // nil until the endpoint exports a JVM heap
	status       coverage
	measured     bool // a latency has been reported
}

func newScraper(spec forestall.GroupSpec, address string) *scraper {
	m := spec.Metrics
	c := &scraper{
		endpoint: metricsEndpoint(&spec, address),
		spec:     m, limit: spec.CallerTimeout.D().Seconds(),
		want: map[string]bool{}, declarations: map[string]bool{},
		counters: map[string]counterState{}, pools: map[string]recentLow{},
	}
	counters := slices.Concat(requestCounters, withSuffix(requestHistograms, "_count"))
	c.requests = newQuery("metrics.requests", m.Requests, withSuffix(counters, notMonitoring)...)
	c.errors = newQuery("metrics.errors", m.Errors)
	c.latency = newQuery("metrics.latency", m.Latency, withSuffix(requestHistograms, notMonitoring)...)
	for i := range c.latency.selectors {
		s := &c.latency.selectors[i]
		s.Name = strings.TrimSuffix(s.Name, "_bucket")
	}
	c.heapUsed, c.heapMax = newQuery("", "", jvmHeapUsed...), newQuery("", "", jvmHeapMax...)
	for i, l := range m.Limits {
		c.limits = append(c.limits, newQuery(fmt.Sprintf("metrics.limits[%d]", i), l.Metric))
		c.limitSeries = append(c.limitSeries, "app."+seriesName(l.Metric))
		if c.limitHeaps = append(c.limitHeaps, nil); isHeapMetric(l.Metric) {
			c.limitHeaps[i] = new(heapGauge)
		}
	}
	for _, g := range standardGauges {
		c.want[g.used], c.want[g.limit] = false, false
	}
	want := func(q query, suffixes ...string) {
		for _, s := range q.selectors {
			for _, suffix := range suffixes {
				c.want[s.Name+suffix] = c.want[s.Name+suffix] || q.text != ""
			}
		}
	}
	want(c.latency, "", "_bucket", "_sum", "_count")
	for _, q := range append([]query{c.requests, c.errors, c.heapUsed, c.heapMax}, c.limits...) {
		want(q, "")
	}
	return c
}

var selectorWords = strings.NewReplacer("!=", "_not_", "!~", "_not_", "=~", "_", `"`, "", "'", "", "}", "", " ", "")

// seriesName converts a metric's name to one component of a series name, using only a-z, 0-9
// and _.
func seriesName(metric string) string {
	b := []byte(selectorWords.Replace(metric))
	if len(b) > 160 { // the leader rejects long signal names
		b = fmt.Appendf(b[:160], "_%x", crc32.ChecksumIEEE(b))
	}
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

// matchesTarget reports whether c's URL and settings still match t, which is at address.
func (c *scraper) matchesTarget(t *Target, address string) bool {
	m, e := t.Spec.Metrics, metricsEndpoint(&t.Spec, address)
	return c.url == e.url && c.limit == t.Spec.CallerTimeout.D().Seconds() && c.proxy == e.proxy && c.verify == e.verify &&
		c.spec.Requests == m.Requests && c.spec.Errors == m.Errors && c.spec.Latency == m.Latency && slices.Equal(c.spec.Limits, m.Limits)
}

// fetch gets and parses the metrics. After an error, c.families is nil.
func (c *scraper) fetch(ctx context.Context) error {
	c.families = nil
	ctx, cancel := context.WithTimeout(ctx, scrapeTimeout)
	defer cancel()
	err := c.get(ctx, func(body io.Reader) error {
		c.at = time.Now()
		return c.parse(body)
	})
	if err != nil {
		return fmt.Errorf("scrape %s: %w", c.url, err)
	}
	return nil
}

var lineReaders = sync.Pool{New: func() any { return bufio.NewReaderSize(nil, 32<<10) }}

var errTooLong = errors.New("the response exceeds 8 MiB, or the selected metrics exceed 1 MiB")

// parse reads the text format 0.0.4, but passes only the lines of selected metrics to the
// parser. After an error, c.families is nil.
func (c *scraper) parse(r io.Reader) (err error) {
	c.families = nil
	c.kept.Reset()
	c.declared.Reset()
	c.declared.WriteByte('\n')
	all := io.LimitedReader{R: r, N: maxScrapeBytes}
	lines := lineReaders.Get().(*bufio.Reader)
	defer lineReaders.Put(lines)
	lines.Reset(&all)
	for {
		text, err := lines.ReadSlice('\n')
		if err == bufio.ErrBufferFull { // skip lines over 32 KiB; no selected metric is that long
			for err == bufio.ErrBufferFull {
				_, err = lines.ReadSlice('\n')
			}
			text = nil
		}
		if text = bytes.TrimSpace(text); c.wanted(text) {
			c.kept.Write(text)
			c.kept.WriteByte('\n')
			if c.kept.Len() > maxScrapeKept {
				c.shed()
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
	if sum := crc32.ChecksumIEEE(c.declared.Bytes()); sum != c.declaredSum {
		c.declaredSum = sum
		clear(c.declarations)
	}
	c.families, err = c.layout.parse(c.kept.Bytes())
	return err
}

// wanted reports whether a line is a sample of a wanted metric. TYPE lines are recorded
// but not parsed, so that the parts of a histogram can be selected like any other series.
func (c *scraper) wanted(text []byte) bool {
	text, declaration := bytes.CutPrefix(text, []byte("# TYPE "))
	if len(text) == 0 || text[0] == '#' {
		return false
	}
	end := slices.IndexFunc(text, func(b byte) bool { return b == '{' || b == ' ' || b == '\t' })
	if end <= 0 {
		return false
	}
	if declaration {
		if c.declared.Len() < maxScrapeKept {
			c.declared.Write(text[:end])
			c.declared.WriteByte('\n')
		}
		return false
	}
	_, ok := c.want[string(text[:end])] // looked up without allocation
	return ok
}

// declares reports whether a wanted metric has a TYPE line. It may have no series yet.
func (c *scraper) declares(name string) bool {
	if _, wanted := c.want[name]; !wanted {
		return false
	}
	found, known := c.declarations[name]
	if !known {
		found = bytes.Contains(c.declared.Bytes(), []byte("\n"+name+"\n"))
		c.declarations[name] = found
	}
	return found
}

// shed stops reading automatically detected metrics, so that they cannot crowd out the
// configured ones. It drops histogram buckets first, because they are the largest.
func (c *scraper) shed() {
	for _, suffix := range []string{"_bucket", ""} {
		before := len(c.want)
		maps.DeleteFunc(c.want, func(name string, configured bool) bool { return !configured && strings.HasSuffix(name, suffix) })
		if len(c.want) < before {
			c.previous = time.Time{} // other counters take over, which must not count as new
			return
		}
	}
}
