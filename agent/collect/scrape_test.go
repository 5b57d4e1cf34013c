package collect

import (
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/forestall/forestall/api/forestall"
)

var shop = forestall.GroupSpec{
	CallerTimeout: forestall.Duration(time.Second),
	Metrics: forestall.MetricsSpec{
		Path: "/metrics", Requests: "shop_requests_total", Errors: "shop_errors_total", Latency: "shop_seconds",
		Limits: []forestall.MetricLimit{{Metric: "shop_Queue:depth", Limit: 100}},
	},
}

// page is one scrape: requests, errors, and a histogram with two label sets.
func page(requests, failed float64, buckets [3]int, depth string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "# HELP go_threads Number of OS threads.\n# TYPE go_threads gauge\ngo_threads 7\n")
	fmt.Fprintf(&b, "# HELP shop_requests_total x\n# TYPE shop_requests_total counter\nshop_requests_total{code=\"200\"} %g\nshop_requests_total{code=\"500\"} 1\n", requests)
	fmt.Fprintf(&b, "# TYPE shop_errors_total counter\nshop_errors_total %g\n# TYPE shop_seconds histogram\n", failed)
	for _, method := range []string{"get", "put"} {
		for i, le := range []string{"0.1", "0.5", "+Inf"} {
			fmt.Fprintf(&b, "shop_seconds_bucket{method=%q,le=%q} %d\n", method, le, buckets[i])
		}
		fmt.Fprintf(&b, "shop_seconds_sum{method=%q} 1\nshop_seconds_count{method=%q} %d\n", method, method, buckets[2])
	}
	fmt.Fprintf(&b, "shop_Queue:depth{q=\"a\"} 3\nshop_Queue:depth{q=\"b\"} %s", depth) // no newline at the end
	return b.String()
}

// feed parses a scrape taken at the given time and returns the resulting series.
func feed(t *testing.T, c *scraper, text string, at time.Time) map[string]float64 {
	t.Helper()
	if err := c.parse(strings.NewReader(text)); err != nil {
		t.Fatal(err)
	}
	c.at = at
	var s sink
	c.report(&s)
	return values(Batch{Samples: s.samples})
}

func TestScrapeYieldsRatesAndP99Latency(t *testing.T) {
	c := newScraper(shop, "127.0.0.1:1")
	defer c.close()
	if got := feed(t, c, page(10, 1, [3]int{5, 10, 10}, "4"), noon); len(got) != 1 || got["app.shop_queue_depth"] != 4 {
		t.Fatalf("the first scrape yields %v", got)
	}
	got := feed(t, c, page(210, 3, [3]int{105, 110, 110}, "5"), noon.Add(2*time.Second))
	want := map[string]float64{"app.requests": 100, "app.errors": 1, "app.latency_p99": 0.099, "app.shop_queue_depth": 5}
	for series, v := range want {
		if math.Abs(got[series]-v) > 1e-9 {
			t.Errorf("%s = %g, want %g", series, got[series], v)
		}
	}
	// 100 requests took less than 0.1 s, and 100 took 0.1 to 0.5 s. The p99 (rank 198) is
	// therefore 98 % of the way through the second bucket.
	got = feed(t, c, page(410, 3, [3]int{155, 210, 210}, "5"), noon.Add(3*time.Second))
	if v := got["app.latency_p99"]; math.Abs(v-0.492) > 1e-9 {
		t.Errorf("p99 = %g", v)
	}
	got = feed(t, c, page(510, 3, [3]int{155, 210, 310}, "5"), noon.Add(4*time.Second))
	if v := got["app.latency_p99"]; v != 0.5 {
		t.Errorf("p99 past the last bound = %g", v)
	}
	if got = feed(t, c, page(510, 3, [3]int{155, 210, 310}, "5"), noon.Add(5*time.Second)); got["app.requests"] != 0 {
		t.Errorf("idle: %v", got)
	}
	if _, ok := got["app.latency_p99"]; ok {
		t.Errorf("no request, but a latency: %v", got)
	}
}

func TestSummaryQuantileIsUsedDirectly(t *testing.T) {
	c := newScraper(shop, "127.0.0.1:1")
	defer c.close()
	got := feed(t, c, `# TYPE shop_seconds summary
shop_seconds{path="/a\"} 7,le=\"1",quantile="0.5"} 0.1 1700000000000
shop_seconds{path="/a\"} 7,le=\"1",quantile="0.99"} 0.3 1700000000000
shop_seconds{ quantile = "0.99" , path="/b",}	0.4
shop_seconds{quantile="0.99",path="/idle"} NaN
shop_seconds {quantile="0.99",path="/c"} 0.2
shop_seconds_sum 3
shop_Queue:depth{quantile="0.99"} 9
`, noon)
	if got["app.latency_p99"] != 0.4 || got["app.shop_queue_depth"] != 9 {
		t.Errorf("got %v", got)
	}
}

func TestScrapeHandlesCounterReset(t *testing.T) {
	c := newScraper(shop, "127.0.0.1:1")
	defer c.close()
	feed(t, c, page(1000, 10, [3]int{500, 900, 1000}, "1"), noon)
	if got := feed(t, c, page(5, 0, [3]int{5, 5, 5}, "1"), noon.Add(time.Second)); got["app.requests"] != 5 || got["app.errors"] != 0 {
		t.Errorf("got %v", got)
	}
	got := feed(t, c, page(15, 0, [3]int{15, 15, 15}, "1"), noon.Add(2*time.Second))
	if got["app.requests"] != 10 {
		t.Errorf("afterwards %v", got)
	}
}

func TestScrapeOfPrometheusClientLibrary(t *testing.T) {
	reg := prometheus.NewRegistry()
	requests := prometheus.NewCounter(prometheus.CounterOpts{Name: "shop_requests_total", Help: "x"})
	latency := prometheus.NewHistogram(prometheus.HistogramOpts{Name: "shop_seconds", Help: "x"})
	reg.MustRegister(requests, latency)
	srv := httptest.NewServer(promhttp.HandlerFor(reg, promhttp.HandlerOpts{}))
	defer srv.Close()
	c := newScraper(shop, strings.TrimPrefix(srv.URL, "http://"))
	defer c.close()
	var s sink
	for range 2 {
		requests.Add(7)
		latency.Observe(0.02)
		if err := c.fetch(t.Context()); err != nil {
			t.Fatal(err)
		}
		s = sink{}
		c.report(&s)
	}
	got := values(Batch{Samples: s.samples})
	if got["app.requests"] <= 0 || got["app.latency_p99"] <= 0.01 || got["app.latency_p99"] > 0.025 {
		t.Errorf("got %v", got)
	}
}

func TestFailedScrapeYieldsNoSamples(t *testing.T) {
	answer := http.StatusOK
	body := page(1, 1, [3]int{1, 1, 1}, "1")
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(answer)
		fmt.Fprint(w, body)
	}))
	c := newScraper(shop, strings.TrimPrefix(srv.URL, "http://"))
	defer c.close()
	check := func(what string, good bool) {
		t.Helper()
		err := c.fetch(t.Context())
		var s sink
		c.report(&s)
		if (err == nil) != good || (len(s.samples) > 0) != good {
			t.Errorf("%s: %v, %v", what, err, s.samples)
		}
	}
	check("good", true)
	answer = http.StatusNotFound
	check("404", false)
	answer, body = http.StatusOK, "shop_requests_total{ 1\n"
	check("broken", false)
	body = strings.Repeat("shop_requests_total{a=\"b\"} 1\n", maxScrapeBytes/20)
	check("endless", false)
	srv.Close()
	check("gone", false)
}

func FuzzScrape(f *testing.F) {
	f.Add(page(1, 1, [3]int{1, 2, 3}, "1"), page(2, 1, [3]int{2, 3, 4}, "NaN"))
	f.Add("shop_seconds{quantile=\"0.99\"} 1", "# TYPE shop_seconds summary\nshop_seconds{quantile=\"0.99\"} 1\n")
	f.Add("shop_seconds_bucket{le=\"NaN\"} 1\n", "# TYPE shop_seconds histogram\nshop_seconds_bucket{le=\"+Inf\"} 18446744073709551615\n")
	f.Fuzz(func(t *testing.T, first, second string) {
		c := newScraper(shop, "127.0.0.1:1")
		s := sink{}
		for i, text := range []string{first, second} {
			if c.parse(strings.NewReader(text)) == nil {
				c.at = noon.Add(time.Duration(i) * time.Second)
				c.report(&s)
			}
		}
		for _, v := range s.samples {
			if math.IsNaN(v.Value) || math.IsInf(v.Value, 0) {
				t.Fatalf("%+v", v)
			}
		}
	})
}

func BenchmarkScrapeParse(b *testing.B) {
	var text strings.Builder
	text.WriteString(page(1, 1, [3]int{1, 2, 3}, "1"))
	for i := range 300 {
		fmt.Fprintf(&text, "\n# TYPE other_%d gauge\nother_%d{a=\"b\"} 1", i, i)
	}
	c := newScraper(shop, "127.0.0.1:1")
	b.ReportAllocs()
	for b.Loop() {
		if err := c.parse(strings.NewReader(text.String())); err != nil {
			b.Fatal(err)
		}
	}
}

func TestScrapeNoticesChangedDeclarations(t *testing.T) {
	c := newScraper(shop, "127.0.0.1:1")
	for _, text := range []string{"", "# TYPE shop_requests_total counter\n", ""} {
		if feed(t, c, text, noon); c.declares("shop_requests_total") != (text != "") {
			t.Errorf("the result is outdated after %q", text)
		}
	}
}
