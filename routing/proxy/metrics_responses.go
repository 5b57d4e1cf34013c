package proxy

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/api/forestall"
)

var (
	responsesDesc = prometheus.NewDesc("forestall_router_responses_total", "HTTP requests and gRPC calls to each endpoint, by result (ok, error). An error is a server error, a failed connection or a missing response.", []string{"group", "resource", "result"}, nil)
	latencyDesc   = prometheus.NewDesc("forestall_router_response_seconds", "Time until each endpoint began to respond, except to declared long polls. With protocol tcp, only the first response of a connection counts.", []string{"group", "resource"}, nil)
	requestsDesc  = prometheus.NewDesc("forestall_router_requests_total",
		"Client requests that have ended, by HTTP or gRPC status and by outcome (completed, failed, unanswered, refused, abandoned, cut). Outside HTTP, a connection is one request.",
		[]string{"group", "status", "outcome"}, nil)
	durationDesc = prometheus.NewDesc("forestall_router_request_duration_seconds",
		"Time from the start of a client's request to its end, including queueing and retries.", []string{"group"}, nil)
	stalledDesc   = prometheus.NewDesc("forestall_router_stalled_requests", "Open requests to each endpoint whose data is overdue.", []string{"group", "resource"}, nil)
	advancingDesc = prometheus.NewDesc("forestall_router_advancing_requests",
		"Open requests to each endpoint whose response is in transfer.", []string{"group", "resource"}, nil)
	droppedDesc = prometheus.NewDesc("forestall_router_access_log_dropped_total", "Lines of the access log that could not be written.", nil, nil)
)

func (p *Proxy) collectResponses(ch chan<- prometheus.Metric) {
	p.mu.Lock()
	routes := slices.Collect(maps.Values(p.routes))
	p.mu.Unlock()
	if p.accessLog != nil {
		ch <- prometheus.MustNewConstMetric(droppedDesc, prometheus.CounterValue, float64(p.accessLog.Dropped.Load()))
	}
	for _, rt := range routes {
		if rt.requests.Load() == 0 { // every node has every route, and most are unused
			continue
		}
		rt.results.collect(ch, string(rt.group))
		endpoints := map[forestall.ResourceID]*endpoint{}
		rt.mu.Lock()
		for _, e := range rt.endpoints {
			endpoints[e.Resource] = e
		}
		rt.mu.Unlock()
		for id, e := range endpoints {
			e.collectResponses(ch, string(rt.group), string(id))
		}
	}
}

func (e *endpoint) collectResponses(ch chan<- prometheus.Metric, group, resource string) {
	s, seconds := e.seen.counters()
	ch <- prometheus.MustNewConstMetric(responsesDesc, prometheus.CounterValue, float64(s.Served), group, resource, "ok")
	ch <- prometheus.MustNewConstMetric(responsesDesc, prometheus.CounterValue, float64(s.Errors+s.Failed), group, resource, "error")
	ch <- histogram{s.Latency, seconds}.metric(latencyDesc, group, resource)
}

func (h histogram) metric(desc *prometheus.Desc, labels ...string) prometheus.Metric {
	count, buckets := uint64(0), map[float64]uint64{}
	for i, n := range h.counts {
		if count += n; i+1 < len(h.counts) {
			buckets[forestall.LatencyBound(i).Seconds()] = count
		}
	}
	return prometheus.MustNewConstHistogram(desc, count, math.Round(h.seconds*1e6)/1e6, buckets, labels...)
}

// result is what a client got.
type result struct {
	status        int // 0 without an HTTP response
	grpc, outcome string
}

// results counts what the clients of a route got.
type results struct {
	mu     sync.Mutex
	counts map[result]uint64
	took   histogram
}

func (r *results) add(got result, took time.Duration) {
	if got.grpc != "" {
		got.status = 0
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.counts == nil {
		r.counts = map[result]uint64{}
	}
	r.counts[got]++
	r.took.add(took)
}

func (r *results) collect(ch chan<- prometheus.Metric, group string) {
	r.mu.Lock()
	counts, took := maps.Clone(r.counts), r.took
	r.mu.Unlock()
	for got, n := range counts {
		status := cmp.Or(got.grpc, "none")
		if got.status != 0 {
			status = strconv.Itoa(got.status)
		}
		ch <- prometheus.MustNewConstMetric(requestsDesc, prometheus.CounterValue, float64(n), group, status, got.outcome)
	}
	ch <- took.metric(durationDesc, group)
}
