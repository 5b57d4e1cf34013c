package proxy

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"time"

	"golang.org/x/net/http2"
	"google.golang.org/grpc/codes"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing/balance"
)

// maxRefusals is how often a request is sent again after a backend has refused to process it.
const maxRefusals = 3

var errDeadline = errors.New("the call's deadline has passed")

// usesHTTP2 reports whether r goes to the backend over HTTP/2, which has no upgrades.
func (w *httpRoute) usesHTTP2(r *http.Request) bool {
	return r.Header.Get("Upgrade") == "" && (r.ProtoMajor == 2 && isGRPC(r.Header) || w.rt.speaksHTTP2.Load())
}

// sendHTTP2 sends r as a stream. It may change r.
func (w *httpRoute) sendHTTP2(r *http.Request) (*http.Response, error) {
	var body *replay
	if r.Body != nil {
		body = newReplay(r.Body)
	}
	if mode := w.rt.spec().Listen.BackendTLS; mode != "" && mode != forestall.BackendTLSDisable {
		r.URL = new(*r.URL)
		r.URL.Scheme = "https"
	}
	for began, refusals := time.Now(), 0; ; refusals++ {
		l, reason := w.rt.connect(r.Context(), nil)
		if l == nil {
			return nil, noBackendError(reason)
		}
		s := &stream{link: l, rt: w.rt, upload: body, began: began}
		err := s.send(r)
		switch {
		case err == nil:
			return s.res, nil
		case unprocessed(err) && refusals < maxRefusals && (body == nil || body.rewind()):
			s.finish()
		default:
			return nil, s.abort(err)
		}
	}
}

// unprocessed reports whether err proves that the backend has not acted on the request (RFC 9113, 8.7).
// net/http does not export the last two errors.
func unprocessed(err error) bool {
	var reset http2.StreamError
	return errors.As(err, &reset) && reset.Code == http2.ErrCodeRefusedStream ||
		strings.HasSuffix(err.Error(), "graceful shutdown GOAWAY") || strings.HasSuffix(err.Error(), "client conn not usable")
}

// stream is one request on an HTTP/2 connection to a backend, and the body of its response.
type stream struct {
	*link
	rt     *route
	upload *replay // nil without a request body
	began  time.Time
	req    *http.Request
	cancel context.CancelFunc

	res            *http.Response
	body           io.ReadCloser
	grpc           bool // the outcome is in grpc-status
	hasData, ended bool
}

func (s *stream) send(r *http.Request) (err error) {
	ctx, cancel := context.WithCancel(r.Context())
	s.req, s.cancel = r.WithContext(ctx), cancel
	s.drop = func(string) { // all streams of a connection are dropped together
		cancel()
		time.AfterFunc(lateResponseWait, func() { _ = s.shared.Close() }) // a write to a lost host would block their resets
	}
	s.meter = s.e.seen.meter(s.rt.adapts.Load(), s.dialled, time.Now())
	if s.shared == nil {
		if err := s.rt.startHTTP2(ctx, s.link); err != nil {
			return err
		}
	}
	if !s.rt.join(ctx, s.link) {
		s.shared.Release()
		return ctx.Err()
	}
	if s.upload != nil {
		body := s.upload.open(func(n int) { s.e.bytes.Add(uint64(n)) })
		s.req.Body = body
		context.AfterFunc(ctx, func() { _ = body.Close() }) // the HTTP/2 client ignores ctx while it waits for the body
	}
	s.meter.onRequest(nil)
	if s.res, err = s.shared.RoundTrip(s.req); err != nil {
		return err
	}
	s.shared.share(ctx, func() bool { return s.e.active.Load() && s.rt.lifetime.Err() == nil })
	s.meter.onHeaders()
	s.body, s.res.Body, s.grpc = s.res.Body, s, s.res.StatusCode == http.StatusOK && isGRPC(s.res.Header)
	if len(s.res.Trailer) > 0 && r.ProtoMajor == 1 { // HTTP/1.1 has trailers only after a chunked body
		s.res.Header.Del("Content-Length")
	}
	if !s.grpc {
		s.meter.onOutcome(s.res.StatusCode >= http.StatusInternalServerError || isGRPC(r.Header) && s.res.StatusCode == http.StatusNotFound)
	}
	return nil
}

func (s *stream) Read(b []byte) (int, error) {
	n, err := s.body.Read(b)
	if s.e.bytes.Add(uint64(n)); n > 0 && !s.hasData { // a long stream is not a slow response
		s.hasData = true
		s.meter.settle(balance.Answered)
	}
	switch {
	case err == nil || !s.grpc || s.ended:
	case err == io.EOF:
		if code := statusCode(s.res); isTimeout(code, s.pastDeadline()) {
			s.onTimeout()
		} else {
			s.meter.onOutcome(isServerError(code))
		}
		s.finish()
	default: // a reset would arrive as INTERNAL, after which clients do not try again
		if s.res.Trailer = (http.Header{}); errors.Is(s.abort(err), errDeadline) {
			setStatus(s.res.Trailer, codes.DeadlineExceeded, errDeadline.Error())
		} else {
			setStatus(s.res.Trailer, codes.Unavailable, "the backend was drained or has failed")
		}
		err = io.EOF
	}
	return n, err
}

// abort ends a request that has no complete response, and returns the error to report. A cancellation is no
// failure of the endpoint, unless the client has waited in vain until its deadline.
func (s *stream) abort(err error) error {
	cause, late := context.Cause(s.req.Context()), s.pastDeadline()
	cancelled := cause != nil && !errors.Is(cause, errLate) || s.upload != nil && s.upload.broken()
	switch {
	case late:
		s.onTimeout()
	case cancelled && s.hasData:
		s.meter.onOutcome(false)
	case cancelled:
	case s.res != nil:
		s.meter.onOutcome(true)
	default:
		s.onSilence()
	}
	if s.finish(); late {
		return errDeadline
	}
	return err
}

func (s *stream) pastDeadline() bool { return pastDeadline(s.req.Header, time.Since(s.began)) }

// onTimeout records a call that ran out of time. The client's deadline is a normal end for one that has delivered messages.
func (s *stream) onTimeout() {
	if s.hasData && s.pastDeadline() {
		s.meter.onOutcome(false)
	} else {
		s.onSilence()
	}
}

// onSilence records a request without a response. Unlike a server error, that is no proof that the endpoint
// has failed.
func (s *stream) onSilence() {
	s.e.failed.Add(1)
	s.meter.settle(balance.Failed)
}

// finish releases the stream.
func (s *stream) finish() {
	if s.ended {
		return
	}
	if s.ended = true; !callOf(s.req.Context()).beaten.Load() {
		s.meter.settle(balance.GivenUp)
	}
	if s.body != nil {
		_ = s.body.Close() // the response is no longer needed
	}
	if s.cancel(); s.shared != nil {
		s.shared.release()
	}
	s.rt.leave(s.link)
}

func (s *stream) Close() error {
	s.finish()
	return nil
}

// onHeaders records the start of an HTTP/2 response.
func (m *meter) onHeaders() {
	took := time.Since(time.Unix(0, m.asked.Swap(0)))
	m.mu.Lock()
	defer m.mu.Unlock()
	m.addLatency(took)
}

// onOutcome records the status of an HTTP/2 response.
func (m *meter) onOutcome(serverError bool) {
	if !serverError {
		m.served.Add(1)
		m.settle(balance.Answered)
		return
	}
	m.settle(balance.GivenUp) // the balancer may have counted its first message already
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.errors++; m.weighs {
		m.requests.Fail()
	}
}
