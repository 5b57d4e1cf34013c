package proxy

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"sync"
	"sync/atomic"
	"time"
)

// httpRoute serves the HTTP clients of a route, and balances each request separately. Over HTTP/1.1, each
// gets a new backend connection, so that none is lost when a backend closes an idle one. For HTTP/2, see stream.
type httpRoute struct {
	rt              *route
	transport       *http.Transport
	mirrorTransport *http.Transport // dials the host in the request's URL
	mirrorHTTP2     *http.Transport
	runMirror       func(func(ctx context.Context)) // runs a mirrored request in the background, limited to mirrorTimeout

	mu      sync.Mutex // guards retries
	retries float64    // remaining retry budget
}

const (
	// The retry budget allows one retry per five requests, plus a small reserve, so that retries
	// cannot double the load when all requests fail (Finagle's RetryBudget).
	retryShare = 0.2
	retriesMax = 10
	// headerTimeout is how long a client may take to send its request headers.
	headerTimeout = 10 * time.Second
	headersMax    = 64 << 10
)

// newHTTPHandler returns the handler that forwards requests to the endpoints of rt.
func newHTTPHandler(rt *route) http.Handler {
	w := &httpRoute{rt: rt, retries: retriesMax}
	w.transport = &http.Transport{DialContext: w.dial, DisableKeepAlives: true, DisableCompression: true}
	w.mirrorTransport = &http.Transport{DisableKeepAlives: true, DisableCompression: true, DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
		c, err := rt.dialBackend(ctx, address)
		if err != nil {
			return nil, err
		}
		return newBackendConn(c), nil
	}}
	w.mirrorHTTP2 = http2Transport(func(ctx context.Context, _, address string) (net.Conn, error) {
		return rt.dialBackend(context.WithValue(ctx, callKey{}, &call{ctx: ctx, http2: true}), address)
	})
	w.mirrorHTTP2.DisableKeepAlives = true
	w.runMirror = func(work func(context.Context)) {
		rt.p.conns.Go(func() {
			ctx, cancel := context.WithTimeout(rt.lifetime, mirrorTimeout)
			defer cancel()
			work(ctx)
		})
	}
	quiet := slog.NewLogLogger(rt.p.cfg.Log.Handler(), slog.LevelDebug)
	return w.transparent(httputil.ReverseProxy{Transport: w, ModifyResponse: rt.setCookie, ErrorHandler: w.fail, ErrorLog: quiet, BufferPool: buffers{}})
}

// buffers adapts chunkPool to httputil.BufferPool.
type buffers struct{}

func (buffers) Get() []byte  { return chunkPool.Get().(*[chunkSize]byte)[:] }
func (buffers) Put(b []byte) { chunkPool.Put((*[chunkSize]byte)(b)) }

// noBackendError is the reason, from route.connect, why no backend was available for a
// request.
type noBackendError string

func (u noBackendError) Error() string { return "no backend is available: " + string(u) }

// errLate ends a request that got no response within listen.answer_within.
var errLate = errors.New("no backend responded within listen.answer_within")

func (w *httpRoute) fail(rw http.ResponseWriter, r *http.Request, err error) {
	if errors.Is(err, errLate) || errors.Is(err, errDeadline) {
		w.rt.p.refused.WithLabelValues(string(w.rt.group), "late").Inc()
		reject(rw, r, http.StatusGatewayTimeout, err.Error())
		return
	}
	if u, ok := errors.AsType[noBackendError](err); ok {
		w.rt.p.refused.WithLabelValues(string(w.rt.group), string(u)).Inc()
		reject(rw, r, http.StatusServiceUnavailable, u.Error())
		return
	}
	reject(rw, r, http.StatusBadGateway, "the backend did not send a valid response")
}

// RoundTrip sends a request to a backend. It retries a failed request once, and only if the
// method is safe (RFC 9110, 9.2.1), there is no body, the retry budget allows it and
// hold_for has not passed.
func (w *httpRoute) RoundTrip(r *http.Request) (*http.Response, error) {
	w.rt.requests.Add(1)
	within := w.rt.spec().Listen.AnswerWithin.D()
	if within == 0 {
		return w.try(r)
	}
	ctx, cancel := context.WithCancelCause(r.Context()) // must live as long as the response body
	late := time.AfterFunc(within, func() { cancel(errLate) })
	var mu sync.Mutex   // guards all, because a hedged request uses two endpoints at once
	var all []*exchange // one for each backend connection that the request used
	asked := httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(i httptrace.GotConnInfo) {
		mu.Lock()
		defer mu.Unlock()
		all = append(all, i.Conn.(*exchange))
	}})
	res, err := w.try(r.WithContext(asked))
	if !late.Stop() && context.Cause(ctx) == errLate {
		if res != nil {
			res.Body.Close()
		}
		mu.Lock()
		defer mu.Unlock()
		for _, c := range all {
			c.firstRead.Do(func() { c.recordResponse(nil) })
		}
		return nil, errLate
	}
	return res, err
}

func (w *httpRoute) try(r *http.Request) (*http.Response, error) {
	w.depositRetry()
	read := w.startMirror(r)
	if read != nil {
		defer close(read)
	}
	began := time.Now()
	until := began.Add(w.rt.spec().Listen.HoldFor.D())
	for retried := false; ; retried = true {
		res, err := w.sendHedged(r)
		_, held := errors.AsType[noBackendError](err)
		if read != nil && !held && r.Context().Err() == nil {
			read <- resultOf(began, res, err)
			read = nil // retries are not compared with the mirror
		}
		if !failed(res, err) || retried || held || !safeToRepeat(r) || r.Context().Err() != nil || time.Now().After(until) || !w.withdrawRetry() {
			return res, err
		}
		w.rt.avoidChosen(originOf(r.Context()).affinity)
		if res != nil {
			res.Body.Close()
		}
	}
}

func failed(res *http.Response, err error) bool {
	return err != nil || res.StatusCode == http.StatusBadGateway || res.StatusCode == http.StatusServiceUnavailable || res.StatusCode == http.StatusGatewayTimeout
}

// call is one attempt to send a request to an endpoint.
type call struct {
	ctx     context.Context // ends when the response is no longer needed
	http2   bool
	exclude *endpoint                // already has the request; may be nil
	at      atomic.Pointer[endpoint] // the chosen endpoint; nil until one is chosen
	beaten  atomic.Bool              // the hedged request got its response first
}

type callKey struct{}

// callOf returns the call that ctx belongs to. http.Transport keeps dialling after a request
// is cancelled, with a context that has only the request's values.
func callOf(ctx context.Context) *call {
	if c, ok := ctx.Value(callKey{}).(*call); ok {
		return c
	}
	return &call{ctx: ctx}
}

func (w *httpRoute) call(r *http.Request, c *call) (*http.Response, error) {
	c.ctx, c.http2 = r.Context(), w.usesHTTP2(r)
	if r = r.WithContext(context.WithValue(c.ctx, callKey{}, c)); c.http2 {
		return w.sendHTTP2(r)
	}
	return w.transport.RoundTrip(r)
}

// sendHedged sends r. If no response arrives within listen.hedge_after, r is safe to repeat
// and the retry budget allows it, r is also sent to another endpoint. The first successful
// response is used.
func (w *httpRoute) sendHedged(r *http.Request) (*http.Response, error) {
	after := w.rt.spec().Listen.HedgeAfter.D()
	if after == 0 || !safeToRepeat(r) || r.Header.Get("Upgrade") != "" {
		return w.call(r, &call{})
	}
	type answer struct {
		res *http.Response
		err error
		of  int
	}
	answers := make(chan answer, 2)
	var ends []context.CancelFunc // the winner's context lives as long as r
	send := func(c *call) {
		ctx, end := context.WithCancel(r.Context())
		ends = append(ends, end)
		go func(of int) {
			res, err := w.call(r.WithContext(ctx), c)
			answers <- answer{res, err, of}
		}(len(ends) - 1)
	}
	drop := func(a answer) {
		ends[a.of]()
		if a.res != nil {
			a.res.Body.Close()
		}
	}
	first := &call{}
	send(first)
	late := time.NewTimer(after)
	defer late.Stop()
	for open := 1; ; {
		select {
		case <-late.C:
			if at := first.at.Load(); at == nil { // still waiting for an endpoint, as a hedged request would be too
				late.Reset(max(after, firstPoll))
			} else if w.withdrawRetry() {
				send(&call{exclude: at})
				open++
			}
		case a := <-answers:
			if open--; open == 0 {
				return a.res, a.err
			}
			if failed(a.res, a.err) {
				drop(a)
				continue
			}
			first.beaten.Store(a.of == 1)
			ends[1-a.of]()
			go func() { drop(<-answers) }() // the cancelled request returns promptly
			return a.res, a.err
		}
	}
}

func safeToRepeat(r *http.Request) bool {
	return (r.Method == http.MethodGet || r.Method == http.MethodHead || r.Method == http.MethodOptions) && (r.Body == nil || r.Body == http.NoBody)
}

func (w *httpRoute) depositRetry() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.retries = min(w.retries+retryShare, retriesMax)
}

func (w *httpRoute) withdrawRetry() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.retries < 1 {
		return false
	}
	w.retries--
	return true
}

// dial connects one request to an endpoint.
func (w *httpRoute) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	l, reason := w.rt.connect(ctx, nil)
	if l == nil {
		return nil, noBackendError(reason)
	}
	l.Conn = newBackendConn(l.Conn)
	l.meter = l.e.seen.meter(w.rt.adapts.Load(), l.dialled, time.Now())
	c := &exchange{link: l, rt: w.rt, call: callOf(ctx)}
	l.drop = func(string) { l.Close() }
	if !w.rt.join(ctx, l) {
		l.Close()
		return nil, noBackendError("shutdown")
	}
	return c, nil
}

// exchange is the backend connection of one HTTP request. It passes the first bytes in each
// direction to a meter, which measures the response time.
type exchange struct {
	*link
	rt                    *route
	call                  *call
	firstWrite, firstRead sync.Once
	once                  sync.Once
}

func (c *exchange) Write(b []byte) (int, error) {
	c.firstWrite.Do(func() { c.meter.onRequest(b) })
	n, err := c.link.Write(b)
	c.e.bytes.Add(uint64(n))
	return n, err
}

func (c *exchange) Read(b []byte) (int, error) {
	n, err := c.link.Read(b)
	if n > 0 || err != nil && !errors.Is(err, net.ErrClosed) {
		c.firstRead.Do(func() { c.recordResponse(b[:n]) })
	}
	c.e.bytes.Add(uint64(n))
	return n, err
}

// recordResponse records the first bytes of the response. No bytes count as a failure of the
// endpoint.
func (c *exchange) recordResponse(first []byte) {
	if len(first) == 0 {
		c.e.failed.Add(1)
		c.meter.end(true)
		return
	}
	c.meter.onResponse(first)
}

func (c *exchange) CloseWrite() error { closeWrite(c.Conn); return nil }

func (c *exchange) Close() error {
	c.once.Do(func() {
		if !c.call.beaten.Load() { // a request that lost to its hedge stays open in the tally, and counts as slow once it is overdue
			c.meter.end(false)
		}
		c.rt.leave(c.link)
	})
	return c.link.Close()
}
