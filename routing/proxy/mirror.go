package proxy

import (
	"context"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing/internal/http1"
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
func (r *request) startMirror() chan<- requestResult {
	if !r.safeToRepeat() || r.Method == http.MethodOptions || r.upgrade != "" {
		return nil
	}
	e, address := r.rt.mirrored()
	if e == nil || !e.mirror.begin() {
		return nil
	}
	twin := &request{Request: r.Clone(context.Background()), site: r.site, from: r.from, target: r.target, http2: r.http2}
	twin.Header.Set("Forestall-Copy", "1")
	read := make(chan requestResult, 1)
	r.rt.p.conns.Go(func() {
		copied := twin.sendMirror(address)
		e.mirror.end()
		if own, told := <-read; told {
			e.mirror.add(own, copied)
		}
	})
	return read
}

// sendMirror sends r on a connection of its own, and discards the response.
func (r *request) sendMirror(address string) requestResult {
	began := time.Now()
	ctx, cancel := context.WithTimeout(r.rt.lifetime, mirrorTimeout)
	defer cancel()
	var res *http.Response
	conn, err := r.rt.dialBackend(&call{Context: ctx, request: r}, address)
	if err == nil {
		context.AfterFunc(ctx, func() { _ = conn.Close() })
		res, err = r.sendOnce(ctx, conn, address)
	}
	result := resultOf(began, res, err)
	if err == nil {
		_, _ = io.Copy(io.Discard, io.LimitReader(res.Body, mirrorReadLimit)) // the original's body is not compared either
	}
	return result
}

func (r *request) sendOnce(ctx context.Context, conn net.Conn, address string) (res *http.Response, err error) {
	if r.http2 {
		c, err := newHTTP2Conn(ctx, conn, address)
		if err != nil {
			return nil, err
		}
		return c.RoundTrip(r.outgoing(ctx))
	}
	c := http1.NewConn(conn, nil, nil)
	_, err = c.Write(r.appendHead(nil, http1.Unframed))
	for err == nil && (res == nil || res.StatusCode < http.StatusOK) {
		if err = c.AwaitResponse(); err == nil {
			res, err = c.ReadResponse(r.Request)
		}
	}
	return res, err
}
