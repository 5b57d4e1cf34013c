package proxy

import (
	"bufio"
	"bytes"
	"cmp"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/net/http/httpguts"

	"github.com/forestall/forestall/api/forestall"
)

// This file undoes the changes that net/http and httputil.ReverseProxy make to a
// message by default. TestHTTPRouterIsTransparent checks the result.

// forwardingHeaders are accepted only from listen.trusted_proxies.
var forwardingHeaders = []string{"X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", "Forwarded"}

// continueWithin is how long a request with "Expect: 100-continue" waits for the
// backend's decision before the router asks the client for the body.
const continueWithin = time.Second

// drainMax is the largest request body after which the client's connection is
// reused even if the backend responds without reading it.
const drainMax = 256 << 10

// transparent returns a handler that forwards each request through its own copy of the reverse
// proxy base, without net/http's default changes to the messages.
func (w *httpRoute) transparent(base httputil.ReverseProxy) http.HandlerFunc {
	return func(rw http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(rw).EnableFullDuplex() // always supported
		out, proxy := &responseRelay{ResponseWriter: rw}, base
		proxy.FlushInterval = -1
		proxy.Rewrite = func(r *httputil.ProxyRequest) {
			w.rewrite(r)
			if r.Out.Body != nil {
				out.upload = newUpload(r)
				r.Out.Body = out.upload
			}
		}
		proxy.ServeHTTP(out, r)
		if out.drain { // after an error, net/http closes the connection
			_ = http.NewResponseController(rw).Flush()
			_, _ = io.Copy(io.Discard, r.Body)
		}
	}
}

// rewrite restores the client's request target and sets the forwarding headers.
func (w *httpRoute) rewrite(r *httputil.ProxyRequest) {
	u, in, out := r.Out.URL, r.In.Header, r.Out.Header
	u.Scheme, u.Host, u.RawQuery = "http", string(w.rt.group), r.In.URL.RawQuery
	if path, _, _ := strings.Cut(r.In.RequestURI, "?"); strings.HasPrefix(path, "/") {
		u.Opaque = path // sent as it is, whereas Path would be escaped again
	}
	if agents := out["User-Agent"]; len(agents) > 1 || slices.Contains(agents, "") {
		respell(out, "User-Agent")
	}
	// Requests inside an HTTP/2 tunnel would bypass balancing and the header checks.
	if httpguts.HeaderValuesContainsToken(out["Upgrade"], "h2c") {
		out.Del("Upgrade")
		out.Del("Connection")
	}
	if strings.HasPrefix(u.Opaque, "//") && w.usesHTTP2(r.Out) { // net/http removes the scheme and the host
		r.Out.Host = cmp.Or(r.Out.Host, u.Host)
		u.Opaque = "//" + r.Out.Host + u.Opaque
	}
	listen := w.rt.spec().Listen
	if listen.Protocol == forestall.ProtocolDetect { // the spec has not asked for an HTTP router
		for _, name := range forwardingHeaders {
			out[name] = in[name]
		}
		return
	}
	if from, err := netip.ParseAddrPort(r.In.RemoteAddr); err != nil || !listen.Trusts(from.Addr()) {
		// A proxy that sends a PROXY header may not read HTTP, so the other headers could be the client's own.
		if r.SetXForwarded(); originOf(r.In.Context()).proxied && strings.EqualFold(in.Get("X-Forwarded-Proto"), "https") {
			out.Set("X-Forwarded-Proto", "https")
		}
		return
	}
	out["X-Forwarded-For"] = in["X-Forwarded-For"]
	r.SetXForwarded() // appends to X-Forwarded-For
	for _, name := range forwardingHeaders[1:] {
		if values, ok := in[name]; ok {
			out[name] = values
		}
	}
}

// respell stores a header under its lower-case name, which net/http sends unchanged.
func respell(h http.Header, name string) {
	h[strings.ToLower(name)] = h[name]
	delete(h, name)
}

// upload is a request body on its way to the backend.
type upload struct {
	io.ReadCloser
	in       *http.Request
	trailer  http.Header // of the outgoing request
	expects  bool        // the next Read waits for decided
	decided  chan struct{}
	complete atomic.Bool
}

func newUpload(r *httputil.ProxyRequest) *upload {
	if r.Out.Trailer == nil && r.In.ProtoMajor == 1 { // over HTTP/2, only declared trailers arrive
		r.Out.Trailer = http.Header{}
	}
	return &upload{ReadCloser: r.Out.Body, in: r.In, trailer: r.Out.Trailer, expects: r.In.Header.Get("Expect") != "", decided: make(chan struct{}, 1)}
}

func (u *upload) Read(b []byte) (int, error) {
	if u.expects { // reading would make net/http send its own 100 Continue
		u.expects = false
		select {
		case <-u.decided:
		case <-u.in.Context().Done():
		case <-time.After(continueWithin):
		}
	}
	n, err := u.ReadCloser.Read(b)
	if err == io.EOF && !u.complete.Swap(true) && len(u.in.Trailer) > 0 {
		maps.Copy(u.trailer, u.in.Trailer)
		for _, name := range forwardingHeaders {
			delete(u.trailer, name)
		}
	}
	return n, err
}

// responseRelay writes a backend's response without adding or dropping headers.
type responseRelay struct {
	http.ResponseWriter
	upload *upload // nil if the request has no body
	drain  bool    // read the rest of the body after the response, to reuse the connection
	// trailersOnly marks a gRPC response whose status is in its headers. They must end the stream.
	trailersOnly bool
}

func (r *responseRelay) FlushError() error {
	if r.trailersOnly {
		return nil
	}
	return http.NewResponseController(r.ResponseWriter).Flush()
}

func (r *responseRelay) Unwrap() http.ResponseWriter { return r.ResponseWriter }

func (r *responseRelay) WriteHeader(status int) {
	h, final := r.Header(), status >= http.StatusOK
	if r.trailersOnly = final && h[grpcStatus] != nil && isGRPC(h); r.trailersOnly {
		h["Content-Length"] = nil
	}
	if status == http.StatusNotModified {
		respell(h, "Content-Type")
		respell(h, "Content-Length")
	}
	for _, name := range []string{"Content-Type", "Date"} {
		if _, ok := h[name]; !ok {
			h[name] = nil // stops net/http from generating it
		}
	}
	if final && r.upload != nil && !r.upload.complete.Load() && r.upload.in.ProtoMajor == 1 {
		in := r.upload.in
		if r.drain = in.ContentLength > 0 && in.ContentLength <= drainMax && in.Header.Get("Expect") == ""; !r.drain {
			h.Set("Connection", "close") // the rest of the body may never be read
		}
	}
	r.ResponseWriter.WriteHeader(status)
	if r.upload != nil && (final || status == http.StatusContinue) {
		select {
		case r.upload.decided <- struct{}{}:
		default:
		}
	}
}

// Hijack keeps the bytes that the client sent right after its upgrade request.
func (r *responseRelay) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	c, rw, err := http.NewResponseController(r.ResponseWriter).Hijack()
	if err != nil {
		return nil, nil, err
	}
	return &upgraded{c, io.MultiReader(io.LimitReader(rw, int64(rw.Reader.Buffered())), c)}, rw, nil
}

// upgraded is a client connection after a protocol switch. It has no CloseWrite,
// so the tunnel ends with the backend and an idle client cannot delay a drain.
type upgraded struct {
	net.Conn
	in io.Reader
}

func (u *upgraded) Read(b []byte) (int, error) { return u.in.Read(b) }

// backendConn is a connection that carries one request to a backend.
type backendConn struct {
	net.Conn
	begun  bool
	once   sync.Once
	closed chan struct{}
}

func newBackendConn(c net.Conn) *backendConn {
	return &backendConn{Conn: c, closed: make(chan struct{})}
}

func (c *backendConn) Write(b []byte) (int, error) {
	out := b
	if !c.begun { // net/url puts the scheme before an opaque path that begins with two slashes
		c.begun = true
		if i := bytes.IndexByte(b, ' ') + 1; bytes.HasPrefix(b[i:], []byte("http://")) {
			out = slices.Concat(b[:i], b[i+len("http:"):])
		}
	}
	n, err := c.Conn.Write(out)
	if err == nil {
		return len(b), nil
	}
	// A backend that rejects an upload responds and closes. The transport would
	// discard that response if it saw the write error first.
	select {
	case <-c.closed:
	case <-time.After(lateResponseWait):
	}
	return n, err
}

func (c *backendConn) CloseWrite() error { closeWrite(c.Conn); return nil }

func (c *backendConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}
