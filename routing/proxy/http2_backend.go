package proxy

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"net/url"
	"strings"
	"time"

	"golang.org/x/net/http2"

	"github.com/forestall/forestall/api/forestall"
)

var errInvalidStatus = errors.New("the response has a status that HTTP/2 does not allow")

// outgoing returns the request for net/http's HTTP/2 client, without its body.
func (r *request) outgoing(ctx context.Context) *http.Request {
	u := &url.URL{Scheme: "http", Host: cmp.Or(r.Host, string(r.rt.group))}
	if mode := r.listen.BackendTLS; mode != "" && mode != forestall.BackendTLSDisable {
		u.Scheme = "https"
	}
	if u.Opaque = r.target; strings.HasPrefix(u.Opaque, "//") { // net/http removes the scheme and the host
		u.Opaque = "//" + u.Host + u.Opaque
	}
	return (&http.Request{Method: r.Method, URL: u, Host: u.Host, Header: r.Header}).WithContext(ctx)
}

func (x *exchange) sendHTTP2() (err error) {
	r, reused, sent := x.req, x.http2 != nil, time.Now()
	ctx, cancel := context.WithCancel(x.ctx)
	if x.halt = cancel; x.http2 == nil {
		if err := startHTTP2(ctx, x.link, r); err != nil {
			return err
		}
	}
	if !r.rt.join(ctx, x.link) {
		x.http2.Release()
		return net.ErrClosed
	}
	if !r.grpc {
		ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{Got1xxResponse: x.onInformational})
	}
	out := r.outgoing(ctx)
	if r.upload != nil {
		x.attachBody(out)
		x.unwatch = context.AfterFunc(ctx, func() { _ = x.body.Close() }) // the HTTP/2 client ignores ctx while it waits for the body
	}
	switch x.res, err = x.http2.RoundTrip(out); {
	case err == nil && (x.res.StatusCode < http.StatusOK || x.res.StatusCode > 999):
		return errInvalidStatus
	case err == nil:
		x.http2.share(r, x.e)
	case unprocessed(err), reused && r.safeToRepeat() && ctx.Err() == nil && time.Since(sent) < closeRace && !errors.As(err, new(http2.StreamError)):
		return errors.Join(errNotCarried, err)
	}
	return err
}

func (x *exchange) onInformational(status int, h textproto.MIMEHeader) error {
	if status == http.StatusSwitchingProtocols {
		return errInvalidStatus
	}
	x.req.client.inform(x.req, status, http.Header(h))
	return nil
}

func (x *exchange) attachBody(out *http.Request) {
	r := x.req
	if r.trailers != nil || r.ProtoMajor == 1 && r.ContentLength < 0 { // over HTTP/2, only declared trailers arrive
		out.Trailer = http.Header{}
	}
	for _, name := range r.trailers {
		out.Trailer[name] = nil
	}
	x.body = r.upload.open(func(bytes int, last bool) {
		if x.onUpload(bytes, last); last && out.Trailer != nil {
			maps.Copy(out.Trailer, r.trailer())
		}
	})
	out.Body, out.ContentLength = x.body, r.ContentLength
}

func (x *exchange) releaseHTTP2() {
	if x.res != nil {
		_ = x.res.Body.Close() // the response is no longer needed
	}
	if x.halt(); x.http2 != nil {
		x.http2.release(x.window)
	}
}

// unprocessed reports whether err proves that the backend has not acted on the request (RFC 9113, 8.7).
// net/http does not export the last two errors.
func unprocessed(err error) bool {
	var reset http2.StreamError
	return errors.As(err, &reset) && reset.Code == http2.ErrCodeRefusedStream ||
		strings.HasSuffix(err.Error(), "graceful shutdown GOAWAY") || strings.HasSuffix(err.Error(), "client conn not usable")
}
