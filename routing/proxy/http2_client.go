package proxy

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"math"
	"net"
	"net/http"
	"sync"
	"time"
)

// maxStreams is high, because a gRPC channel does not open a second connection for further streams.
const maxStreams = 4096

var errStalled = errors.New("the group has too many stalled streams")

// http2Server reads the requests of a port's HTTP/2 clients.
type http2Server struct {
	accepted chan net.Conn
	over     <-chan struct{}
}

type clientConnKey struct{}

// newHTTP2Server starts a server that runs as long as the port. It sends GOAWAY when goAway is closed.
func newHTTP2Server(pt *port, goAway <-chan struct{}) *http2Server {
	h := &http2Server{accepted: make(chan net.Conn), over: goAway}
	var protocols http.Protocols
	protocols.SetHTTP2(true)
	protocols.SetUnencryptedHTTP2(true)
	server := &http.Server{
		Handler: h, ReadHeaderTimeout: headerTimeout, MaxHeaderBytes: headersMax, DisableGeneralOptionsHandler: true, Protocols: &protocols,
		// Stalled streams must not use up the connection's window. stallWatch limits their memory.
		HTTP2:       &http.HTTP2Config{MaxConcurrentStreams: maxStreams, MaxReceiveBufferPerStream: streamWindow, MaxReceiveBufferPerConnection: math.MaxInt32 / 2},
		ErrorLog:    slog.NewLogLogger(pt.p.cfg.Log.Handler(), slog.LevelDebug),
		BaseContext: func(net.Listener) context.Context { return pt.serving },
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, clientConnKey{}, transport(c))
		},
	}
	context.AfterFunc(pt.serving, func() { _ = server.Close() })
	pt.p.conns.Go(func() {
		_ = server.Serve(h) // until goAway
		_ = server.Shutdown(pt.serving)
	})
	return h
}

// serve handles one client until its connection is closed.
func (h *http2Server) serve(client net.Conn, gone <-chan struct{}) {
	select {
	case h.accepted <- client:
		<-gone
	case <-h.over:
	}
	_ = transport(client).Close()
}

// Accept, Close and Addr implement net.Listener.
func (h *http2Server) Accept() (net.Conn, error) {
	select {
	case c := <-h.accepted:
		return c, nil
	case <-h.over:
		return nil, net.ErrClosed
	}
}
func (*http2Server) Close() error   { return nil }
func (*http2Server) Addr() net.Addr { return &net.TCPAddr{} }

func (*http2Server) ServeHTTP(rw http.ResponseWriter, in *http.Request) {
	c := &http2Client{out: rw}
	r := &c.req
	r.Request, r.ctx, r.conn, r.client = in, in.Context(), in.Context().Value(clientConnKey{}).(*httpClientConn), c
	r.serve()
	if c.endInforming(); !c.finished {
		panic(http.ErrAbortHandler) // resets the stream
	}
}

// http2Client implements responder for one stream.
type http2Client struct {
	req      request
	out      http.ResponseWriter
	finished bool
	// trailersOnly marks a gRPC response whose status is in its headers. They must end the stream.
	trailersOnly bool

	informing sync.Mutex // guards begun, and out until that is set
	begun     bool
}

func (c *http2Client) upload() *upload {
	r := &c.req
	if r.ContentLength == 0 {
		return nil
	}
	ctx, cancel := r.cancellable(r.ctx)
	r.ctx = ctx
	keep := replayMax
	if r.grpc {
		keep = replayMaxCall
	}
	return newUpload(r.Body, keep, &stallWatch{rt: r.rt, exceed: func() { cancel(errStalled) }})
}

func (c *http2Client) inform(_ *request, status int, h http.Header) {
	c.informing.Lock()
	defer c.informing.Unlock()
	if !c.begun {
		maps.Copy(c.out.Header(), h)
		c.out.WriteHeader(status)
		clear(c.out.Header())
	}
}

func (c *http2Client) endInforming() {
	c.informing.Lock()
	defer c.informing.Unlock()
	c.begun = true
}

func (c *http2Client) begin(res *http.Response) {
	c.endInforming()
	h := c.out.Header()
	h["Content-Type"], h["Date"], h["Content-Length"] = nil, nil, nil // stops net/http from generating them
	maps.Copy(h, res.Header)
	if c.trailersOnly = h[grpcStatus] != nil && isGRPC(h); c.trailersOnly {
		h["Content-Length"] = nil
	}
	c.out.WriteHeader(res.StatusCode)
}

func (c *http2Client) write(data []byte) error {
	if err := c.buffer(data); err != nil || c.trailersOnly {
		return err
	}
	return http.NewResponseController(c.out).Flush()
}

func (c *http2Client) buffer(data []byte) (err error) {
	if len(data) > 0 {
		_, err = c.out.Write(data)
	}
	return err
}

func (c *http2Client) finish(data []byte, trailer http.Header) error {
	err := c.buffer(data)
	for name, values := range trailer {
		c.out.Header()[http.TrailerPrefix+name] = values
	}
	c.finished = err == nil
	return err
}

func (c *http2Client) interrupt() {
	_ = http.NewResponseController(c.out).SetWriteDeadline(time.Now().Add(lateResponseWait)) // always supported
}
