package proxy

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"sync/atomic"

	"github.com/forestall/forestall/api/forestall"
)

// httpServer reads the requests of a port's clients, and passes each to the site that its Host
// header selects.
type httpServer struct {
	port     *port
	accepted chan net.Conn
	over     <-chan struct{}
}

type clientConnKey struct{}

func clientConnOf(ctx context.Context) *httpClientConn {
	return ctx.Value(clientConnKey{}).(*httpClientConn)
}

// maxStreams is high, because a gRPC channel does not open a second connection for further streams.
const maxStreams = 4096

// newHTTPServer starts a server that runs until ctx ends. With goAway it is for HTTP/2, and sends
// GOAWAY when that is closed. The versions have separate servers, because a shutdown would close an idle
// HTTP/1 connection on which a request may be arriving.
func newHTTPServer(ctx context.Context, pt *port, goAway <-chan struct{}) *httpServer {
	h := &httpServer{port: pt, accepted: make(chan net.Conn), over: cmp.Or(goAway, ctx.Done())}
	var protocols http.Protocols
	protocols.SetHTTP1(goAway == nil)
	protocols.SetHTTP2(goAway != nil)
	protocols.SetUnencryptedHTTP2(goAway != nil)
	server := &http.Server{
		Handler: h, ReadHeaderTimeout: headerTimeout, MaxHeaderBytes: headersMax, DisableGeneralOptionsHandler: true, Protocols: &protocols,
		HTTP2:       &http.HTTP2Config{MaxConcurrentStreams: maxStreams, MaxReceiveBufferPerStream: streamWindow, MaxReceiveBufferPerConnection: 32 * streamWindow},
		ErrorLog:    slog.NewLogLogger(pt.p.cfg.Log.Handler(), slog.LevelDebug),
		BaseContext: func(net.Listener) context.Context { return ctx },
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, clientConnKey{}, transport(c))
		},
	}
	context.AfterFunc(ctx, func() { server.Close() })
	pt.p.conns.Go(func() {
		if server.Serve(h); goAway != nil {
			server.Shutdown(ctx)
		}
	})
	return h
}

// serve handles one client until its connection is closed.
func (h *httpServer) serve(client net.Conn, gone <-chan struct{}) {
	select {
	case h.accepted <- client:
		<-gone
	case <-h.over:
		transport(client).Close()
	}
}

func (pt *port) certificate(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
	s, found := pt.sites.Load().find(hello.ServerName, anyPath)
	if !found {
		pt.countRefusal("unknown_host")
		return nil, nil // crypto/tls sends the alert unrecognized_name
	}
	return s.rt.certificate(hello)
}

func (h *httpServer) ServeHTTP(rw http.ResponseWriter, r *http.Request) {
	ctx, sites := r.Context(), h.port.sites.Load()
	client := clientConnOf(ctx)
	defer h.port.p.endRequest(client)
	if !h.port.p.beginRequest(client) {
		h.port.countRefusal("limit")
		reject(rw, r, http.StatusServiceUnavailable, "the router has too many open connections and requests; try again later")
		return
	}
	start := client.start
	if start.encrypted && r.TLS == nil { // with HTTP/2, net/http goes by the scheme that the client names
		r.TLS = new(tls.ConnectionState)
	}
	s, found := sites.find(r.Host, cmp.Or(r.URL.Path, "/"))
	if !found {
		if _, named := sites.find(r.Host, anyPath); named {
			h.port.countRefusal("unknown_path")
			reject(rw, r, http.StatusNotFound, "no group serves this path; check listen.paths")
			return
		}
	}
	if sites.usesNames() {
		if found && r.TLS == nil && s.listen.TLS == forestall.TLSTerminate { // the connection is older than the setting
			rw.Header().Set("Connection", "close")
			found = false
		}
		if !found {
			h.port.countRefusal("unknown_host")
			reject(rw, r, http.StatusMisdirectedRequest, "no group serves this host name on this address; check listen.hosts")
			return
		}
		var cancel context.CancelFunc
		ctx, cancel = context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(s.rt.lifetime, cancel)() // the connection outlives a removed site
	}
	if h.port.quiescing.Load() && r.Header.Get("Upgrade") == "" {
		rw.Header().Set("Connection", "close")
	}
	from := origin{Header: start.addressesFor(s.listen)}
	from.proxied = from.Header != start.peer
	switch s.listen.Affinity {
	case forestall.AffinitySource:
		from.affinity = sourceAffinity(forwardedClient(r.Header, from.Source.Addr(), s.listen))
	case forestall.AffinityCookie:
		from.affinity = cookieAffinity(r, s.rt.cookieName())
	}
	*r = *r.WithContext(withOrigin(ctx, from)) // not a copy, which would miss undeclared trailers
	if from.proxied {
		r.RemoteAddr = from.Source.String()
	}
	s.rt.beginClient(ctx)
	defer s.rt.endClient()
	s.rt.httpHandler().ServeHTTP(rw, r)
}

// httpClientConn is a client connection that signals when it is closed.
type httpClientConn struct {
	prefixed
	start    preface
	requests atomic.Int64 // in progress
	lifetime context.Context
	end      context.CancelFunc
}

func (v *httpClientConn) CloseWrite() error { closeWrite(v.Conn); return nil }

func (v *httpClientConn) Close() error {
	v.end()
	return v.Conn.Close()
}

// Accept, Close and Addr implement net.Listener.
func (h *httpServer) Accept() (net.Conn, error) {
	select {
	case c := <-h.accepted:
		return c, nil
	case <-h.over:
		return nil, net.ErrClosed
	}
}
func (*httpServer) Close() error   { return nil }
func (*httpServer) Addr() net.Addr { return &net.TCPAddr{} }
