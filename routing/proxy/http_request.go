package proxy

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing/internal/accesslog"
	"github.com/forestall/forestall/routing/internal/http1"
)

// An HTTP request takes one path, whatever the versions of its two sides. http1Client or http2Client reads it.
// request selects its route and delivers the response. Each attempt on an endpoint is an exchange.

const (
	// headerTimeout is how long a client may take to send its request headers.
	headerTimeout = 10 * time.Second
	headersMax    = 64 << 10
)

// responder is a client's side of one request.
type responder interface {
	// upload begins to read the request's body. It returns nil if there is none.
	upload() *upload
	// inform sends a 1xx response to r, unless the final one has begun. It may be called concurrently.
	inform(r *request, status int, h http.Header)
	// begin sets the response. It is sent with the next write or finish.
	begin(res *http.Response)
	write(data []byte) error
	finish(data []byte, trailer http.Header) error
	// interrupt ends a blocked write soon. It may be called concurrently.
	interrupt()
}

// request is one HTTP request or gRPC call. If it ends without a call of finish, its client sees an error.
type request struct {
	*http.Request // its Header becomes that for the endpoint
	site
	ctx    context.Context // ends when the client leaves
	conn   *httpClientConn
	client responder
	began  time.Time
	from   origin

	expected
	target   string
	upgrade  string   // the protocol to which the client wants to switch
	trailers []string // declared names
	grpc     bool
	deadline time.Duration // of a gRPC call, or 0
	http2    bool          // towards the endpoint

	attempts  atomic.Int32
	cancels   []context.CancelCauseFunc // to call at its end
	endless   bool                      // a stream that may never end by itself
	closeConn bool                      // an HTTP/1 client must connect again

	// For the access log.
	resource   forestall.ResourceID
	status     int
	grpcStatus string
	sent       int64
}

// serve responds to r.
func (r *request) serve() {
	r.began, r.grpc = time.Now(), r.ProtoMajor == 2 && isGRPC(r.Header)
	if r.from.Header = r.conn.start.peer; !r.findSite() {
		r.conn.port.p.logAccess("", refused, r.began, r.entry())
		return
	}
	rt := r.rt
	if rt.redirectsTo != nil {
		rt.redirectsTo.redirect(r)
		r.record(served)
		return
	}
	rt.requests.Add(1)
	extra, ok := r.conn.slot.enter(rt)
	if !ok {
		r.closeConn = true
		rt.countRefusal(atLimit)
		r.reject(http.StatusServiceUnavailable, "the router has too many open connections and requests for this group; try again later")
		r.record(refused)
		return
	}
	rt.finite.Add(1)
	rt.beginClient(r.ctx)
	r.prepare()
	if x, err := r.roundTrip(); err != nil {
		r.record(r.fail(x, err))
	} else {
		r.record(r.deliver(x))
	}
	for _, cancel := range r.cancels {
		cancel(nil)
	}
	r.upload.close()
	rt.endClient()
	r.markEndless()
	r.conn.slot.leave(rt, extra)
}

// markEndless tells a stopping router not to wait for r.
func (r *request) markEndless() {
	if !r.endless {
		r.endless = true
		r.rt.finite.Add(-1)
	}
}

// findSite selects the site for the request's host and path, or rejects the request.
func (r *request) findSite() (found bool) {
	pt := r.conn.port
	if !http1.Valid(r.Request) {
		r.closeConn = true
		pt.countRefusal("protocol")
		r.reject(http.StatusBadRequest, "the request is malformed")
		return false
	}
	sites := pt.sites.Load()
	r.site, found = sites.find(r.Host, cmp.Or(r.URL.Path, "/"))
	if found && sites.usesNames() && !r.conn.start.encrypted && r.listen.TLS == forestall.TLSTerminate { // the connection is older than the setting
		r.closeConn = true
	} else if found {
		r.from.Header = r.conn.start.addressesFor(r.listen)
		return true
	} else if _, named := sites.find(r.Host, anyPath); named {
		pt.countRefusal("unknown_path")
		r.reject(http.StatusNotFound, "no group serves this path; check listen.paths")
		return false
	}
	pt.countRefusal("unknown_host")
	r.reject(http.StatusMisdirectedRequest, "no group serves this host name on this address; check listen.hosts")
	return false
}

// cancellable returns a child of ctx that ends with the request at the latest.
func (r *request) cancellable(ctx context.Context) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	r.cancels = append(r.cancels, cancel)
	return ctx, cancel
}

// deliver passes the response of x to the client.
func (r *request) deliver(x *exchange) outcome {
	r.resource, r.status = x.e.id, x.res.StatusCode
	x.accept()
	r.prepareResponse(x.res)
	r.client.begin(x.res)
	if r.status == http.StatusSwitchingProtocols {
		return r.client.(*http1Client).tunnel(x)
	}
	if !x.bodyFollows() && r.client.write(nil) != nil {
		return x.abort(errClientGone)
	}
	for {
		x.await()
		if how, over := r.deliverChunk(x); over {
			return how
		}
	}
}

// deliverChunk passes on the data that has arrived. At the end of the response, it returns the outcome.
func (r *request) deliverChunk(x *exchange) (how outcome, over bool) {
	chunk := getChunk()
	defer putChunk(chunk)
	n, err := x.read(chunk)
	if r.sent += int64(n); err == io.EOF {
		how = x.complete() // first, so that the client's next request finds the connection
		if r.client.finish(chunk[:n], x.res.Trailer) != nil && !how.isFailure() {
			how = abandoned
		}
		return how, true
	}
	if x.http2 != nil && x.stall == nil && r.sent > chunkSize {
		x.stall = &stallWatch{rt: r.rt, exceed: func() { x.interrupt(atLimit) }}
	}
	x.stall.set(true)
	if r.client.write(chunk[:n]) != nil {
		err = errClientGone
	}
	if x.stall.set(false); err == nil {
		return 0, false
	}
	if how = x.abort(err); x.grpc && r.ctx.Err() == nil {
		_ = r.client.finish(nil, r.failedCall(r.codeFor(err), "the backend was drained or has failed")) // the call has failed anyway
	}
	return how, true
}

// fail tells the client that there is no response. x is the last attempt, or nil.
func (r *request) fail(x *exchange, err error) outcome {
	how := refused
	if x != nil {
		r.resource, how = x.e.id, x.result
	}
	reason, noBackend := errors.AsType[noBackendError](err)
	switch {
	case errors.Is(err, errLate), r.pastDeadline():
		r.rt.countRefusal("late")
		r.reject(http.StatusGatewayTimeout, "no backend responded within listen.answer_within or the call's deadline")
	case r.ctx.Err() != nil:
		if x == nil && !r.rt.usual.Overdue(r.kind, time.Since(r.began), true) {
			return abandoned
		}
	case noBackend:
		r.rt.countRefusal(string(reason))
		r.reject(http.StatusServiceUnavailable, reason.Error())
	case r.grpc:
		r.rejectCall(r.codeFor(err), "the backend did not send a valid response")
	default:
		r.reject(http.StatusBadGateway, "the backend did not send a valid response")
	}
	return how
}

// reject sends the router's own error, to a gRPC client as a status.
func (r *request) reject(status int, message string) {
	if r.grpc {
		r.rejectCall(codeForStatus(status), message)
		return
	}
	r.respond(status, http.Header{"Content-Type": {"text/plain; charset=utf-8"}, "X-Content-Type-Options": {"nosniff"}}, message+"\n")
}

// respond sends a response of the router's own.
func (r *request) respond(status int, h http.Header, body string) {
	r.status = status
	r.client.begin(&http.Response{StatusCode: status, Header: h, ContentLength: int64(len(body))})
	_ = r.client.finish([]byte(body), nil) // the client may have left
}

func (r *request) record(how outcome) {
	if how == abandoned && r.endless { // the normal end of a stream
		how = served
	}
	r.rt.ended(how, r.began, r.entry())
}

func (r *request) entry() accesslog.Entry {
	e := accesslog.Entry{Status: r.status, GRPC: r.grpcStatus}
	if r.conn.port.p.accessLog != nil {
		e.Resource, e.Client, e.Protocol, e.Method, e.Host = string(r.resource), r.from.Source.String(), r.Proto, r.Method, r.Host
		e.Bytes, e.Attempts = r.sent, int(r.attempts.Load())
		e.Path, _, _ = strings.Cut(targetOf(r.Request), "?") // a query may hold secrets
	}
	return e
}
