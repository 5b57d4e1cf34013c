package proxy

import (
	"bytes"
	"sync"
	"time"

	"github.com/forestall/forestall/routing/balance"
)

// What a router that looks at no payload sees of an endpoint: how long it takes to
// connect, how long the first answer takes on each connection, whether it begins as an
// error of HTTP does, and who gets none. Later requests on the same connection are not
// seen: they go where the first one went, whatever the weights are.

// weighEvery is how often the balance is asked anew, while there are connections.
const weighEvery = 100 * time.Millisecond

// tally is what was seen of one endpoint since the balance was told last.
type tally struct {
	mu       sync.Mutex // guards what follows
	requests balance.Tally
	way      time.Duration // the shortest time to connect: there and back; 0: not known
	errors   uint64        // answers that say that it cannot, since the router started
}

func (t *tally) failures() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.errors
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

// move forgets the way: the endpoint is elsewhere now.
func (t *tally) move() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.way = 0
}

// meter follows the first request on one connection.
type meter struct {
	*tally
	// ahead is how much earlier than it was sent the request counts as begun: as much as
	// connecting took longer than the way, less the request's own way.
	ahead     time.Duration
	connected time.Time
	request   *balance.Request // nil: there is none yet
	weighs    bool             // adaptive balancing is on; otherwise only HTTP errors are counted
}

func (t *tally) meter(weighs bool, dialled time.Duration, now time.Time) *meter {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.way == 0 || dialled < t.way {
		t.way = max(dialled, 1)
	}
	return &meter{tally: t, ahead: dialled - 2*t.way, connected: now, weighs: weighs}
}

// ask notes that the client's first words go to the endpoint.
func (m *meter) ask([]byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.request == nil && m.weighs { // else the endpoint has spoken first
		m.request = m.requests.Begin(time.Now().Add(-m.ahead))
	}
}

// answer notes the endpoint's first words.
func (m *meter) answer(first []byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	how := balance.Answered
	if len(first) > 9 && bytes.HasPrefix(first, []byte("HTTP/1.")) && first[9] == '5' {
		how = balance.Failed
		m.errors++
	}
	if !m.weighs {
		return
	}
	if m.request == nil {
		m.request = m.requests.Begin(m.connected.Add(-m.ahead))
	}
	m.requests.End(m.request, how, time.Now())
}

// end notes that the connection is over; cut: the endpoint did that, without an answer.
func (m *meter) end(cut bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.request == nil:
	case cut:
		m.requests.End(m.request, balance.Failed, time.Now())
	default:
		m.requests.End(m.request, balance.GivenUp, time.Now())
	}
}

// weigh tells the balance what was seen, when it is time to.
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
	rt.adapts.Store(advice.Adapts)
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if r.Epoch != rt.now.Epoch || r.Version != rt.now.Version {
		return // it is of another route
	}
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
