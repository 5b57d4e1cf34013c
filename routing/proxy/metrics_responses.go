package proxy

import (
	"maps"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/api/forestall"
)

var (
	responsesDesc = prometheus.NewDesc("forestall_router_responses_total", "HTTP requests and gRPC calls to each endpoint, by result (ok, error). An error is a server error or a failed connection.", []string{"group", "resource", "result"}, nil)
	latencyDesc   = prometheus.NewDesc("forestall_router_response_seconds", "Time until each endpoint began to respond. With protocol tcp, only the first response of a connection counts.", []string{"group", "resource"}, nil)
)

func (p *Proxy) collectResponses(ch chan<- prometheus.Metric) {
	p.mu.Lock()
	routes := slices.Collect(maps.Values(p.routes))
	p.mu.Unlock()
	for _, rt := range routes {
		if rt.requests.Load() == 0 { // every node has every route, and most are unused
			continue
		}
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
	e.seen.mu.Lock()
	failures, latency, took := e.seen.errors, e.seen.latency, e.seen.took
	e.seen.mu.Unlock()
	ch <- prometheus.MustNewConstMetric(responsesDesc, prometheus.CounterValue, float64(e.seen.served.Load()), group, resource, "ok")
	ch <- prometheus.MustNewConstMetric(responsesDesc, prometheus.CounterValue, float64(failures+e.failed.Load()), group, resource, "error")
	count, buckets := uint64(0), map[float64]uint64{}
	for i, n := range latency {
		if count += n; i+1 < len(latency) {
			buckets[forestall.LatencyBound(i).Seconds()] = count
		}
	}
	ch <- prometheus.MustNewConstHistogram(latencyDesc, count, took.Seconds(), buckets, group, resource)
}
