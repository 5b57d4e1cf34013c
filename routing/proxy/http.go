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

	"github.com/forestall/forestall"
)

// web answers the clients of a route with listen.protocol http: each request is
// balanced by itself, whatever connection it comes on, and has one of its own to an
// endpoint, by the same way as those of other protocols. So a connection that an endpoint
// ends while it is idle costs nobody a request.
type web struct {
	rt     *route
	server *http.Server
	to     *http.Transport
	beside *http.Transport                 // for copies: to the host of their URL
	aside  func(func(ctx context.Context)) // runs what copies need, for copyWithin at most
	came   chan net.Conn
	over   <-chan struct{}
	end    context.CancelFunc

	mu      sync.Mutex // guards retries
	retries float64    // that may be made now
}

const (
	// Of requests that fail one in five may be sent again, after a few that always may:
	// where all fail, that must not double the load (Finagle's RetryBudget).
	retryShare = 0.2
	retriesMax = 10
	// headersWithin is how long a client may take to say what it wants.
	headersWithin = 10 * time.Second
	headersMax    = 64 << 10
)

// newWeb serves until ctx ends, or w.end is called.
func newWeb(ctx context.Context, rt *route) *web {
	ctx, end := context.WithCancel(ctx)
	w := &web{rt: rt, came: make(chan net.Conn), over: ctx.Done(), end: end, retries: retriesMax}
	w.to = &http.Transport{DialContext: w.dial, DisableKeepAlives: true, DisableCompression: true}
	w.beside = &http.Transport{DisableKeepAlives: true, DisableCompression: true, DialContext: func(ctx context.Context, _, address string) (net.Conn, error) {
		c, err := rt.dialBackend(ctx, address)
		if err != nil {
			return nil, err
		}
		return newBackendConn(c), nil
	}}
	w.aside = func(work func(context.Context)) {
		rt.p.conns.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, copyWithin)
			defer cancel()
			work(ctx)
		})
	}
	quiet := slog.NewLogLogger(rt.p.cfg.Log.Handler(), slog.LevelDebug)
	base := func(net.Listener) context.Context { return ctx }
	w.server = &http.Server{
		BaseContext: base, ReadHeaderTimeout: headersWithin, MaxHeaderBytes: headersMax, ErrorLog: quiet, DisableGeneralOptionsHandler: true,
		Handler: w.transparent(httputil.ReverseProxy{Transport: w, ErrorHandler: w.fail, ErrorLog: quiet, BufferPool: buffers{}}),
	}
	context.AfterFunc(ctx, func() { w.server.Close() }) //nolint:errcheck // closing is all that is wanted
	rt.p.conns.Go(func() { w.server.Serve(w) })         //nolint:errcheck // it ends with ctx
	return w
}

// buffers are gulps, as httputil wants them.
type buffers struct{}

func (buffers) Get() []byte  { return gulps.Get().(*[gulp]byte)[:] }
func (buffers) Put(b []byte) { gulps.Put((*[gulp]byte)(b)) }

// serve answers one client until its connection is closed.
func (w *web) serve(c net.Conn) {
	v := &visitor{Conn: c, gone: make(chan struct{})}
	client := net.Conn(v)
	if w.rt.spec().Listen.TLS == forestall.TLSTerminate {
		client = w.rt.terminate(v, "http/1.1")
	}
	select {
	case w.came <- client:
		<-v.gone
	case <-w.over:
		c.Close() //nolint:errcheck // closing is all that is wanted
	}
}

// visitor is a client's connection that tells when it is closed.
type visitor struct {
	net.Conn
	once sync.Once
	gone chan struct{}
}

func (v *visitor) CloseWrite() error { finish(v.Conn); return nil }

func (v *visitor) Close() error {
	v.once.Do(func() { close(v.gone) })
	return v.Conn.Close()
}

// Accept, Close and Addr make w the listener of its server.
func (w *web) Accept() (net.Conn, error) {
	select {
	case c := <-w.came:
		return c, nil
	case <-w.over:
		return nil, net.ErrClosed
	}
}
func (*web) Close() error   { return nil }
func (*web) Addr() net.Addr { return &net.TCPAddr{} }

// unserved is why a request was not sent: see route.connect.
type unserved string

func (u unserved) Error() string { return "no backend is available: " + string(u) }

// errLate ends a request that had no answer within listen.answer_within.
var errLate = errors.New("no backend responded within listen.answer_within")

func (w *web) fail(rw http.ResponseWriter, _ *http.Request, err error) {
	if errors.Is(err, errLate) {
		w.rt.p.refused.WithLabelValues(string(w.rt.group), "late").Inc()
		http.Error(rw, err.Error(), http.StatusGatewayTimeout)
		return
	}
	if u, ok := errors.AsType[unserved](err); ok {
		w.rt.p.refused.WithLabelValues(string(w.rt.group), string(u)).Inc()
		http.Error(rw, u.Error(), http.StatusServiceUnavailable)
		return
	}
	http.Error(rw, "the backend did not send a valid response", http.StatusBadGateway)
}

// RoundTrip sends a request to a backend. It retries a failed request only if the
// method is safe (RFC 9110, 9.2.1), there is no body, the retry budget allows it and
// hold_for has not passed.
func (w *web) RoundTrip(r *http.Request) (*http.Response, error) {
	w.rt.asked.Add(1)
	within := w.rt.spec().Listen.AnswerWithin.D()
	if within == 0 {
		return w.try(r)
	}
	ctx, cancel := context.WithCancelCause(r.Context()) // lasts as long as the answer's body
	late := time.AfterFunc(within, func() { cancel(errLate) })
	var mu sync.Mutex   // guards all: two endpoints may be asked at once
	var all []*exchange // with the endpoints that were asked
	asked := httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(i httptrace.GotConnInfo) {
		mu.Lock()
		defer mu.Unlock()
		all = append(all, i.Conn.(*exchange))
	}})
	res, err := w.try(r.WithContext(asked))
	if !late.Stop() && context.Cause(ctx) == errLate { //nolint:errorlint // it is that very one
		if res != nil {
			res.Body.Close() //nolint:errcheck // it came too late
		}
		mu.Lock()
		defer mu.Unlock()
		for _, c := range all {
			c.told.Do(func() { c.tell(nil) })
		}
		return nil, errLate
	}
	return res, err
}

func (w *web) try(r *http.Request) (*http.Response, error) {
	w.earn()
	read := w.copy(r)
	if read != nil {
		defer close(read)
	}
	began := time.Now()
	until := began.Add(w.rt.spec().Listen.HoldFor.D())
	for {
		res, err := w.ask(r)
		_, held := errors.AsType[unserved](err)
		if read != nil && !held && r.Context().Err() == nil {
			read <- answer(began, res, err)
			read = nil // another try is not compared
		}
		if !failed(res, err) || held || !harmless(r) || r.Context().Err() != nil || time.Now().After(until) || !w.spend() {
			return res, err
		}
		if res != nil {
			res.Body.Close() //nolint:errcheck // the next answer counts
		}
	}
}

func failed(res *http.Response, err error) bool {
	return err != nil || res.StatusCode == http.StatusBadGateway || res.StatusCode == http.StatusServiceUnavailable || res.StatusCode == http.StatusGatewayTimeout
}

// call is a request on its way to one endpoint.
type call struct {
	ctx    context.Context          // ends when nobody waits for the answer
	but    *endpoint                // has the request already; nil: none
	at     atomic.Pointer[endpoint] // that is asked; nil: there is none yet
	beaten atomic.Bool              // another endpoint, which was asked later, has answered
}

type callKey struct{}

// callOf is what ctx is for. http.Transport makes a connection to its end for requests
// that are over too, by a context that has only the values of theirs.
func callOf(ctx context.Context) *call {
	if c, ok := ctx.Value(callKey{}).(*call); ok {
		return c
	}
	return &call{ctx: ctx}
}

func (w *web) call(r *http.Request, c *call) (*http.Response, error) {
	c.ctx = r.Context()
	return w.to.RoundTrip(r.WithContext(context.WithValue(c.ctx, callKey{}, c)))
}

// ask sends r. Where listen.hedge_after passes without an answer, it can do no harm, and
// the budget allows it, another endpoint is asked as well; the first good answer counts.
func (w *web) ask(r *http.Request) (*http.Response, error) {
	after := w.rt.spec().Listen.HedgeAfter.D()
	if after == 0 || !harmless(r) || r.Header.Get("Upgrade") != "" {
		return w.call(r, &call{})
	}
	type answer struct {
		res *http.Response
		err error
		of  int
	}
	answers := make(chan answer, 2)
	var ends []context.CancelFunc // the one that is answered lasts as long as r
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
			a.res.Body.Close() //nolint:errcheck // the other one counts
		}
	}
	first := &call{}
	send(first)
	late := time.NewTimer(after)
	defer late.Stop()
	for open := 1; ; {
		select {
		case <-late.C:
			if at := first.at.Load(); at == nil { // it waits for an endpoint, as a second one would
				late.Reset(max(after, firstPoll))
			} else if w.spend() {
				send(&call{but: at})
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
			go func() { drop(<-answers) }() // it ends at once
			return a.res, a.err
		}
	}
}

func harmless(r *http.Request) bool {
	return (r.Method == http.MethodGet || r.Method == http.MethodHead || r.Method == http.MethodOptions) && (r.Body == nil || r.Body == http.NoBody)
}

func (w *web) earn() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.retries = min(w.retries+retryShare, retriesMax)
}

func (w *web) spend() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.retries < 1 {
		return false
	}
	w.retries--
	return true
}

// dial connects one request to an endpoint.
func (w *web) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	l, reason := w.rt.connect(ctx, nil)
	if l == nil {
		return nil, unserved(reason)
	}
	l.Conn = newBackendConn(l.Conn)
	c := &exchange{link: l, rt: w.rt, call: callOf(ctx), meter: l.e.seen.meter(w.rt.adapts.Load(), l.dialled, time.Now())}
	l.drop = func(string) { l.Close() } //nolint:errcheck // who reads from it sees it
	if !w.rt.join(ctx, l) {
		l.Close() //nolint:errcheck // as above
		return nil, unserved("shutdown")
	}
	return c, nil
}

// exchange is one request and its answer; the meter looks at the first words of both.
type exchange struct {
	*link
	rt          *route
	call        *call
	meter       *meter
	asked, told sync.Once
	once        sync.Once
}

func (c *exchange) Write(b []byte) (int, error) {
	c.asked.Do(func() { c.meter.ask(b) })
	n, err := c.link.Write(b)
	c.e.bytes.Add(uint64(n))
	return n, err
}

func (c *exchange) Read(b []byte) (int, error) {
	n, err := c.link.Read(b)
	if n > 0 || err != nil && !errors.Is(err, net.ErrClosed) {
		c.told.Do(func() { c.tell(b[:n]) })
	}
	c.e.bytes.Add(uint64(n))
	return n, err
}

// tell notes the first words of the answer; none: the endpoint ended it.
func (c *exchange) tell(first []byte) {
	if len(first) == 0 {
		c.e.failed.Add(1)
		c.meter.end(true)
		return
	}
	c.meter.answer(first)
}

func (c *exchange) CloseWrite() error { finish(c.Conn); return nil }

func (c *exchange) Close() error {
	c.once.Do(func() {
		if !c.call.beaten.Load() { // else it counts as late once it would be
			c.meter.end(false)
		}
		c.rt.leave(c.link)
	})
	return c.link.Close()
}
