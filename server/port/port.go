// Package port multiplexes Raft, gRPC and REST on a server's single TCP port.
//
// All connections use TLS 1.3 and are routed by their ALPN protocol.
// "forestall-raft/1" goes to the Raft transport and is restricted to this cluster's
// servers. "h2" and "http/1.1" go to gRPC or REST depending on the content type, with
// or without a client certificate. "forestall-grpc/1" goes to gRPC directly.
// Authorization is left to the handlers.
package port

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"

	"github.com/forestall/forestall/internal/net/link"
	"github.com/forestall/forestall/internal/net/netlimit"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// RaftProtocol is the ALPN name of the connections between servers.
const RaftProtocol = "forestall-raft/1"

// Connection limits. net/http's own defaults are 1 MiB of
// headers and no time-outs.
const (
	maxHeaderBytes    = 16 << 10
	readHeaderTimeout = 10 * time.Second // also limits the TLS handshake
	idleTimeout       = 5 * time.Minute
	maxStreams        = 250 // per HTTP/2 connection
	pingInterval      = 30 * time.Second
	pingTimeout       = 10 * time.Second
	drainTimeout      = 3 * time.Second // for calls in flight at shutdown
	maxConns          = 8192            // in total; further connections are closed immediately
	anonymousLifetime = time.Minute     // for a connection without a certificate; enough to join or to call /healthz
	raftBacklog       = 64              // Raft connections awaiting Accept; further ones are closed
)

// Config contains the parameters for [Listen]. Tests can replace TCP with Listener and
// Dial.
type Config struct {
	Listen    string       // host:port to listen on; ":0" takes a free port
	Advertise string       // host:port that other servers dial; defaults to the listener's address
	Identity  *tlsx.Keeper // this server's certificate, which must have the server role
	Log       *slog.Logger
	Metrics   prometheus.Registerer // optional
	Extension Extension             // optional

	Listener net.Listener
	Dial     func(ctx context.Context, network, address string) (net.Conn, error)
	// AdmitRaft, if set, can reject the Raft connection of a verified server.
	AdmitRaft func(tls.ConnectionState) error
	// CheckDialed is like AdmitRaft, for the connections that this server opens.
	CheckDialed func(tls.ConnectionState) error
}

// Port is an open port. Nothing is accepted before Serve runs.
type Port struct {
	cfg      Config
	listener net.Listener
	raft     *streamLayer
	refused  *prometheus.CounterVec // by reason
}

// Listen opens the port.
func Listen(cfg Config) (*Port, error) {
	if id := cfg.Identity.Identity(); id.Role != tlsx.RoleServer {
		return nil, fmt.Errorf("listen: the certificate was issued to %s, which is not a server", id)
	}
	l := cfg.Listener
	if l == nil {
		var err error
		if l, err = net.Listen("tcp", cfg.Listen); err != nil {
			return nil, fmt.Errorf("listen on %s: %w", cfg.Listen, err)
		}
	}
	if cfg.Dial == nil {
		cfg.Dial = link.DialContext
	}
	addr := l.Addr()
	if cfg.Advertise != "" {
		addr = address(cfg.Advertise)
	}
	p := &Port{
		cfg: cfg,
		refused: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "forestall_port_connections_refused_total",
			Help: "Number of connections rejected because of overload or an unauthorized Raft peer.",
		}, []string{"reason"}),
		raft: &streamLayer{addr: addr, cfg: cfg, queue: make(chan net.Conn, raftBacklog), done: make(chan struct{}), open: map[net.Conn]struct{}{}},
	}
	if cfg.Metrics != nil {
		if err := cfg.Metrics.Register(p.refused); err != nil {
			_ = l.Close()
			return nil, fmt.Errorf("listen on %s: %w", cfg.Listen, err)
		}
	}
	p.refused.WithLabelValues("full") // exported from the start
	p.listener = netlimit.Listener(l, maxConns, func(reason string) { p.refused.WithLabelValues(reason).Inc() })
	return p, nil
}

// Addr returns the advertised address.
func (p *Port) Addr() net.Addr { return p.raft.addr }

// StreamLayer returns Raft's stream layer. Closing it closes all Raft connections and
// leaves the rest of the port open.
func (p *Port) StreamLayer() raft.StreamLayer { return p.raft }

// Close closes the port. Needed only if Serve is never called.
func (p *Port) Close() error { return errors.Join(p.raft.Close(), p.listener.Close()) }

// Serve accepts connections until ctx ends, then lets running calls finish for
// a few seconds and closes everything. It may be called once.
func (p *Port) Serve(ctx context.Context, rpc *grpc.Server, rest http.Handler) error {
	config := p.cfg.Identity.ServerConfig(RaftProtocol, tlsx.GRPCProtocol, "h2", "http/1.1")
	acceptGRPC, stopGRPC := p.serveGRPC(rpc)
	defer stopGRPC()
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetHTTP2(true)
	srv := &http.Server{
		Handler:           limitAnonymous(route(rpc, rest)),
		TLSConfig:         config,
		Protocols:         &protocols,
		HTTP2:             &http.HTTP2Config{MaxConcurrentStreams: maxStreams, SendPingTimeout: pingInterval, PingTimeout: pingTimeout},
		MaxHeaderBytes:    maxHeaderBytes,
		ReadHeaderTimeout: readHeaderTimeout,
		IdleTimeout:       idleTimeout,
		ErrorLog:          log.New(debugWriter{p.cfg.Log}, "", 0),
		ConnContext:       p.expireAnonymous,
		TLSNextProto: map[string]func(*http.Server, *tls.Conn, http.Handler){
			RaftProtocol:      func(_ *http.Server, c *tls.Conn, _ http.Handler) { p.acceptRaft(c) },
			tlsx.GRPCProtocol: acceptGRPC,
		},
	}
	p.extend(srv)
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		<-ctx.Done()
		_ = p.raft.Close()
		defer time.AfterFunc(grpcDrain, stopGRPC).Stop()
		stop(srv)
	}()
	err := srv.Serve(tls.NewListener(p.listener, config))
	if ctx.Err() == nil {
		_ = p.raft.Close()
		_ = srv.Close()
		return fmt.Errorf("serve on %s: %w", p.listener.Addr(), err)
	}
	<-stopped
	return nil
}

type authenticatedKey struct{}

// Authenticated marks the connection of a request as one whose client presented a
// valid token. Other connections without a certificate are closed after a minute.
func Authenticated(ctx context.Context) {
	if flag, ok := ctx.Value(authenticatedKey{}).(*atomic.Bool); ok {
		flag.Store(true)
	}
}

// expireAnonymous closes a connection that does not authenticate in time, so that
// anonymous clients cannot use up maxConns.
func (p *Port) expireAnonymous(ctx context.Context, conn net.Conn) context.Context {
	c, ok := conn.(*tls.Conn)
	if !ok {
		return ctx
	}
	var authenticated atomic.Bool
	time.AfterFunc(anonymousLifetime, func() {
		if !authenticated.Load() && len(c.ConnectionState().PeerCertificates) == 0 && c.NetConn().Close() == nil {
			p.refused.WithLabelValues("stranger").Inc()
		}
	})
	return context.WithValue(ctx, authenticatedKey{}, &authenticated)
}

// limitAnonymous limits the request rate on connections that have not authenticated.
func limitAnonymous(next http.Handler) http.Handler {
	limited := netlimit.NewRate(netlimit.PerSecond).Handler(next)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if token, ok := r.Context().Value(authenticatedKey{}).(*atomic.Bool); ok && token.Load() || r.TLS != nil && len(r.TLS.VerifiedChains) > 0 {
			next.ServeHTTP(w, r)
		} else {
			limited.ServeHTTP(w, r)
		}
	})
}

func stop(srv *http.Server) {
	ctx, cancel := context.WithTimeout(context.Background(), drainTimeout)
	defer cancel()
	if srv.Shutdown(ctx) != nil {
		_ = srv.Close()
	}
}

// route sends gRPC to the gRPC server and the rest to the REST handler.
func route(rpc *grpc.Server, rest http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ProtoMajor == 2 && strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc") {
			rpc.ServeHTTP(w, r)
			return
		}
		rest.ServeHTTP(w, r)
	})
}

// acceptRaft passes a connection from a server of this cluster to Raft. It blocks until Raft
// has closed the connection, because net/http closes it on return.
func (p *Port) acceptRaft(c *tls.Conn) {
	err := tlsx.RequireServer(c.ConnectionState(), p.cfg.Identity.Identity().Cluster)
	if err == nil && p.cfg.AdmitRaft != nil {
		err = p.cfg.AdmitRaft(c.ConnectionState())
	}
	if err != nil {
		p.refused.WithLabelValues("raft_identity").Inc()
		p.cfg.Log.Warn("raft connection refused", "peer", c.RemoteAddr().String(), "err", err)
		return
	}
	conn := &raftConn{Conn: c, closed: make(chan struct{}), layer: p.raft}
	if !p.raft.offer(conn) {
		p.refused.WithLabelValues("raft_backlog").Inc()
		return
	}
	<-conn.closed
}

// streamLayer is the transport through which Raft uses the shared port.
type streamLayer struct {
	addr  net.Addr
	cfg   Config
	queue chan net.Conn
	done  chan struct{}

	mu     sync.Mutex // guards the fields below
	closed bool
	open   map[net.Conn]struct{} // accepted and dialled
}

var _ raft.StreamLayer = (*streamLayer)(nil)

func (s *streamLayer) offer(c net.Conn) bool {
	if !s.track(c) {
		return false
	}
	select {
	case s.queue <- c:
		return true
	default:
		s.forget(c)
		return false
	}
}

// Accept waits for a connection from another server.
func (s *streamLayer) Accept() (net.Conn, error) {
	select {
	case c := <-s.queue:
		return c, nil
	case <-s.done:
		return nil, net.ErrClosed
	}
}

// Addr returns the advertised address.
func (s *streamLayer) Addr() net.Addr { return s.addr }

// Target implements consensus.Authenticator.
func (*streamLayer) Target(id raft.ServerID, address raft.ServerAddress) raft.ServerAddress {
	return address + "@" + raft.ServerAddress(id)
}

// Dial connects to another server of our cluster, handshake included, within
// timeout. If target comes from Target, the certificate must be that server's.
func (s *streamLayer) Dial(target raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	address, want, named := strings.Cut(string(target), "@")
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	go func() { // Close must not wait for an unresponsive host
		select {
		case <-s.done:
			cancel()
		case <-ctx.Done():
		}
	}()
	raw, err := s.cfg.Dial(ctx, "tcp", address)
	if err != nil {
		return nil, fmt.Errorf("dial server %s: %w", address, err)
	}
	c := tls.Client(raw, s.cfg.Identity.ClientConfig(RaftProtocol))
	if err := c.HandshakeContext(ctx); err != nil {
		_ = raw.Close()
		return nil, fmt.Errorf("dial server %s: %w", address, err)
	}
	if got := c.ConnectionState().NegotiatedProtocol; got != RaftProtocol {
		_ = c.Close()
		return nil, fmt.Errorf("dial server %s: negotiated protocol %q, expected %s", address, got, RaftProtocol)
	}
	if id, _ := tlsx.IdentityOf(c.ConnectionState()); named && id.Name != want {
		_ = raw.Close()
		return nil, fmt.Errorf("dial server %s at %s: server %s has that address now", want, address, id.Name)
	}
	if s.cfg.CheckDialed != nil {
		if err := s.cfg.CheckDialed(c.ConnectionState()); err != nil {
			_ = raw.Close()
			return nil, fmt.Errorf("dial server %s: %w", address, err)
		}
	}
	conn := &raftConn{Conn: c, closed: make(chan struct{}), layer: s}
	if !s.track(conn) {
		_ = c.Close()
		return nil, fmt.Errorf("dial server %s: %w", address, net.ErrClosed)
	}
	return conn, nil
}

// Close closes every Raft connection, accepted and dialled: hashicorp/raft
// leaves them open, and peers would wait for their time-outs.
func (s *streamLayer) Close() error {
	s.mu.Lock()
	if s.closed {
		s.mu.Unlock()
		return nil
	}
	s.closed = true
	open := make([]net.Conn, 0, len(s.open))
	for c := range s.open {
		open = append(open, c)
	}
	s.mu.Unlock()
	close(s.done)
	for _, c := range open {
		_ = c.Close()
	}
	return nil
}

func (s *streamLayer) track(c net.Conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return false
	}
	s.open[c] = struct{}{}
	return true
}

func (s *streamLayer) forget(c net.Conn) {
	s.mu.Lock()
	delete(s.open, c)
	s.mu.Unlock()
}

// raftConn is a connection that signals when it is closed.
type raftConn struct {
	net.Conn
	layer  *streamLayer
	once   sync.Once
	closed chan struct{}
}

func (c *raftConn) Close() error {
	var err error
	c.once.Do(func() {
		c.layer.forget(c)
		// Close the raw connection, because a graceful TLS close can wait 5 s for a peer that does
		// not read.
		if t, ok := c.Conn.(*tls.Conn); ok {
			err = t.NetConn().Close()
		}
		close(c.closed)
	})
	return err
}

// address is a net.Addr given as a string.
type address string

func (address) Network() string  { return "tcp" }
func (a address) String() string { return string(a) }

// debugWriter logs net/http's errors at debug level, because clients cause them.
type debugWriter struct{ log *slog.Logger }

func (w debugWriter) Write(b []byte) (int, error) {
	w.log.Debug("http", "err", strings.TrimSpace(string(b)))
	return len(b), nil
}
