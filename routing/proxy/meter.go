package proxy

import (
	"bytes"
	"sync"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing/balance"
)

// This file measures an endpoint without parsing the payload. It records the connect time, the
// time to the first response on each connection, whether that response is an HTTP server
// error, and whether it is missing. Later requests on the same connection do not affect the
// weights, because they cannot be sent to another endpoint. They count only as served or waiting.

// weighEvery is how often the weights are recomputed while there is traffic.
const weighEvery = 100 * time.Millisecond

// tally holds the observations of one endpoint since they were last passed to the balancer.
type tally struct {
	served atomic.Uint64 // HTTP responses below 500 since the router started

	mu       sync.Mutex // guards the fields below
	requests balance.Tally
	rtt      time.Duration // the shortest connect time, as an estimate of the round trip; 0 if unknown
	latency  forestall.LatencyCounts
	took     time.Duration // sum of the times in latency
	errors   uint64        // HTTP 5xx responses since the router started
}

func (t *tally) responses() (served, failures uint64, latency forestall.LatencyCounts) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.served.Load(), t.errors, t.latency
}

// addLatency records the time until a response began. The caller holds t.mu.
func (t *tally) addLatency(took time.Duration) {
	t.latency.Add(took)
	t.took += max(0, took)
}

func (t *tally) take(late time.Duration, now time.Time) balance.Seen {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.requests.Take(late, now)
}

func (t *tally) fail() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.requests.Fail()
}

// resetRTT discards the round-trip time after the endpoint's address has changed.
func (t *tally) resetRTT() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.rtt = 0
}

// meter measures the requests on one connection.
type meter struct {
	*tally
	// offset is added to the measured response time. It is the connect time in excess of one
	// round trip, minus the request's own round trip.
	offset    time.Duration
	connected time.Time
	request   *balance.Request // nil until the first request
	weighs    bool             // adaptive balancing is on; otherwise only HTTP responses are counted

	asked     atomic.Int64 // since when the client waits for a response, in Unix nanoseconds, or 0
	responded atomic.Bool
	timed     atomic.Bool // the first request's latency is recorded; a server's greeting may precede that request
	streams   atomic.Bool // HTTP/2 or WebSocket, in which the two sides do not take turns
}

// waitingSince returns when the current request was sent, or zero unless its response has yet to begin.
// m may be nil.
func (m *meter) waitingSince() time.Time {
	if m != nil && !m.streams.Load() {
		if at := m.asked.Load(); at != 0 {
			return time.Unix(0, at)
		}
	}
	return time.Time{}
}

// inRequest reports whether closing the connection would cut a request. perRequest is true if each
// request has its own connection. m may be nil.
func (m *meter) inRequest(perRequest bool) bool {
	return m != nil && perRequest && !m.streams.Load() || !m.waitingSince().IsZero()
}

func (t *tally) meter(weighs bool, dialled time.Duration, now time.Time) *meter {
	t.mu.Lock()
	defer t.mu.Unlock()
	if dialled < 0 { // the connection is reused
		dialled = t.rtt
	}
	if t.rtt == 0 || dialled < t.rtt {
		t.rtt = max(dialled, 1)
	}
	return &meter{tally: t, offset: dialled - 2*t.rtt, connected: now, weighs: weighs}
}

// onRequest records that the client's bytes are being sent to the endpoint.
func (m *meter) onRequest(chunk []byte) {
	if m.asked.Load() != 0 {
		return
	}
	now := time.Now()
	if m.asked.Store(now.UnixNano()); bytes.HasPrefix(chunk, []byte("PRI * HTTP/2")) {
		m.streams.Store(true)
	}
	if !m.weighs || m.responded.Load() {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.request == nil { // a request exists already if the endpoint sent data first
		m.request = m.requests.Begin(now.Add(-m.offset))
	}
}

// onResponse records the endpoint's bytes.
func (m *meter) onResponse(chunk []byte) {
	asked := m.asked.Swap(0)
	isHTTP := len(chunk) > 9 && bytes.HasPrefix(chunk, []byte("HTTP/1."))
	if isHTTP && chunk[9] != '5' {
		if m.served.Add(1); bytes.HasPrefix(chunk[9:], []byte("101")) {
			m.streams.Store(true)
		}
	}
	if asked != 0 && !m.timed.Swap(true) {
		m.mu.Lock()
		m.addLatency(time.Since(time.Unix(0, asked)))
		m.mu.Unlock()
	}
	if m.responded.Swap(true) {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	how := balance.Answered
	if isHTTP && chunk[9] == '5' {
		how = balance.Failed
		m.errors++
	}
	if !m.weighs {
		return
	}
	if m.request == nil {
		m.request = m.requests.Begin(m.connected.Add(-m.offset))
	}
	m.requests.End(m.request, how, time.Now())
}

// end records that the connection has closed. cut means that the endpoint closed it without a
// response.
func (m *meter) end(cut bool) {
	if cut {
		m.settle(balance.Failed)
	} else {
		m.settle(balance.GivenUp)
	}
}

// settle gives the balancer the request's outcome, unless it has one.
func (m *meter) settle(how balance.Outcome) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.request != nil {
		m.requests.End(m.request, how, time.Now())
	}
}

// weigh passes the latest observations to the balancer, at most once per weighEvery.
func (rt *route) weigh() {
	if rt.p.cfg.Advise == nil {
		return
	}
	now := time.Now()
	last := rt.weighed.Load()
	if since := now.UnixNano() - last; since >= 0 && since < int64(weighEvery) || !rt.weighed.CompareAndSwap(last, now.UnixNano()) {
		return
	}
	r := rt.spec()
	advice := rt.p.cfg.Advise(r)
	advice.Adapts = advice.Adapts && r.Listen.Affinity != forestall.AffinitySource // all routers must use the same weights
	rt.adapts.Store(advice.Adapts)
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if !sameVersion(r, rt.now) {
		return // the advice is for an older route
	}
	rt.divert(advice.Diversion, now)
	for i := range rt.balance.Ends {
		rt.balance.Ends[i].Near = advice.Near[rt.endpoints[i].Resource]
	}
	if !advice.Adapts {
		rt.balance.Trust()
		return
	}
	seen := make([]balance.Seen, len(rt.balance.Ends))
	for i := range seen {
		seen[i] = rt.endpoints[i].seen.take(rt.balance.Late, now)
		seen[i].Score = advice.Scores[rt.endpoints[i].Resource]
	}
	rt.balance.Weigh(seen, now)
}
