package proxy

import (
	"context"
	"io"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// An endpoint with Mirror set receives copies of read requests, so that it can be evaluated
// before it serves clients. Clients never wait for it: a request is not mirrored if too many
// are in flight. The mirror's response is discarded, and its result is compared with that of
// the original request.

const (
	maxMirrored     = 16               // concurrent mirrored requests per route
	mirrorTimeout   = 10 * time.Second // after this, a mirrored request counts as failed
	mirrorReadLimit = 1 << 20          // bytes read from a mirror's response
	mirrorSamples   = 32               // number of recent response times that are reported
)

// mirror holds the statistics of an endpoint's mirrored requests.
type mirror struct {
	mu       sync.Mutex // guards the fields below
	inFlight int
	stats    forestall.MirrorStats
}

// requestResult is the duration and outcome of a request.
type requestResult struct {
	took   time.Duration
	failed bool
}

func resultOf(began time.Time, res *http.Response, err error) requestResult {
	return requestResult{took: time.Since(began), failed: err != nil || res.StatusCode >= http.StatusInternalServerError}
}

// begin reserves a slot for a mirrored request. It returns false if none is free.
func (m *mirror) begin() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.inFlight >= maxMirrored {
		return false
	}
	m.inFlight++
	return true
}

func (m *mirror) end() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.inFlight--
}

func (m *mirror) add(read, copied requestResult) {
	if copied.failed && read.took >= mirrorTimeout { // the original request also exceeded the mirror's timeout
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.stats.Total++
	if copied.failed {
		m.stats.Failed++
	}
	if read.failed {
		m.stats.Without++
	}
	newest := func(all []float64, a requestResult) []float64 { // returns a new slice, because callers of status share the old one
		return append(slices.Clone(all[max(0, len(all)+1-mirrorSamples):]), a.took.Seconds())
	}
	m.stats.Took, m.stats.Reads = newest(m.stats.Took, copied), newest(m.stats.Reads, read)
}

// status returns the statistics, or nil if no request was mirrored yet.
func (m *mirror) status() *forestall.MirrorStats {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.stats.Total == 0 {
		return nil
	}
	c := m.stats
	return &c
}

// mirrored returns the endpoint that should get a copy of the next read, or nil. With n
// weighted endpoints, every nth read is mirrored, so that the mirror gets about the same load
// as each of them.
func (rt *route) mirrored() (e *endpoint, address string) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	working := uint64(0)
	for _, x := range rt.endpoints[:len(rt.now.Endpoints)] {
		if x.Mirror {
			e, address = x, x.Address
		} else if x.Weight > 0 {
			working++
		}
	}
	if e == nil {
		return nil, ""
	}
	if rt.reads++; rt.reads%max(working, 1) != 0 {
		return nil, ""
	}
	return e, address
}

// startMirror sends a copy of r to the mirror endpoint, if there is one. It returns a channel
// for the original request's result, which the caller must close, or nil if r is not mirrored.
func (w *httpRoute) startMirror(r *http.Request) chan<- requestResult {
	if !safeToRepeat(r) || r.Method == http.MethodOptions || r.Header.Get("Upgrade") != "" {
		return nil
	}
	e, address := w.rt.mirrored()
	if e == nil || !e.mirror.begin() {
		return nil
	}
	twin := r.Clone(context.Background())
	twin.URL.Host = address
	twin.Header.Set("Forestall-Copy", "1")
	read := make(chan requestResult, 1)
	w.runMirror(func(ctx context.Context) {
		copied := w.sendMirror(twin.WithContext(withOrigin(ctx, originOf(r.Context()))))
		e.mirror.end()
		if own, told := <-read; told {
			e.mirror.add(own, copied)
		}
	})
	return read
}

// sendMirror sends r and discards the response.
func (w *httpRoute) sendMirror(r *http.Request) requestResult {
	began, transport := time.Now(), w.mirrorTransport
	if w.usesHTTP2(r) {
		transport = w.mirrorHTTP2
	}
	res, err := transport.RoundTrip(r)
	a := resultOf(began, res, err)
	if err == nil {
		io.Copy(io.Discard, io.LimitReader(res.Body, mirrorReadLimit))
		res.Body.Close()
	}
	return a
}
