package evidence

import (
	"time"

	"github.com/forestall/forestall/api/forestall"
)

const (
	// rateSamples is the number of calls of TakeTraffic over which rates are averaged, because the routers
	// do not report in step with them.
	rateSamples = 5
	// ratesKeptFor is how long a resource without clients still has a rate of zero.
	ratesKeptFor = 15 * time.Minute
)

// Traffic is what the clients of a resource get through all routers. Outside HTTP, a connection counts as
// one request.
type Traffic struct {
	Group            forestall.GroupID
	Requests, Errors float64       // per second
	Latency          time.Duration // 95th percentile, or 0 if no response was timed
}

type trafficSample struct {
	since            time.Time
	requests, errors uint64
	latency          forestall.LatencyCounts
}

// rates holds the latest traffic of a resource, newest first.
type rates struct {
	samples [rateSamples]trafficSample
	usedAt  time.Time
}

// noteRates counts the traffic between two reports of one router.
func (r *resource) noteRates(before, e forestall.EndpointStatus, at time.Time) {
	more := func(now, then uint64) uint64 { return now - min(now, then) } // the router may have restarted
	requests, failures := more(e.Total, before.Total), more(e.Failed+e.Errors, before.Failed+before.Errors)
	if requests+failures == 0 && e.Latency == before.Latency {
		return
	}
	if r.rates == nil {
		r.rates = &rates{samples: [rateSamples]trafficSample{{since: at.Add(-reportInterval)}}}
	}
	sample := &r.rates.samples[0]
	r.rates.usedAt, sample.requests, sample.errors = at, sample.requests+requests, sample.errors+failures
	for i, n := range e.Latency {
		sample.latency[i] += more(n, before.Latency[i])
	}
}

// TakeTraffic returns the recent traffic of the resources that have had any, and begins a new sample.
func (s *Store) TakeTraffic(now time.Time) map[forestall.ResourceID]Traffic {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := map[forestall.ResourceID]Traffic{}
	for id, r := range s.resources {
		if r.rates == nil || now.Sub(r.rates.usedAt) > ratesKeptFor {
			r.rates = nil
			continue
		}
		var sum trafficSample
		for _, sample := range r.rates.samples {
			if sample.since.IsZero() {
				break
			}
			sum.since, sum.requests, sum.errors = sample.since, sum.requests+sample.requests, sum.errors+sample.errors
			for i, n := range sample.latency {
				sum.latency[i] += n
			}
		}
		seconds := max(reportInterval, now.Sub(sum.since)).Seconds()
		requests := max(sum.requests, sum.errors) // a refused connection counts only as failed
		all[id] = Traffic{s.groupOf[id], float64(requests) / seconds, float64(sum.errors) / seconds, sum.latency.Quantile(0.95)}
		copy(r.rates.samples[1:], r.rates.samples[:])
		r.rates.samples[0] = trafficSample{since: now}
	}
	return all
}
