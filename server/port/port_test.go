package port

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/internal/testkit/memnet"
)

// cluster is a CA, a network and one served port on host s1, port 1.
type cluster struct {
	ca   *tlsx.CA
	net  *memnet.Network
	port *Port
}

func identity(t *testing.T, ca *tlsx.CA, role, name string) *tlsx.Keeper {
	t.Helper()
	id := tlsx.Identity{Cluster: ca.Cluster(), Role: role, Name: name}
	key, req, err := tlsx.NewRequest(id)
	if err != nil {
		t.Fatal(err)
	}
	chain, err := ca.Issue(req, id, nil, nil, 24*time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := tlsx.SaveIdentity(dir, ca.CertificatePEM(), chain, key); err != nil {
		t.Fatal(err)
	}
	k, err := tlsx.Load(dir, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	return k
}

func serve(t *testing.T) *cluster {
	t.Helper()
	ca, err := tlsx.NewCA("c1")
	if err != nil {
		t.Fatal(err)
	}
	c := &cluster{ca: ca, net: memnet.New(1)}
	l, err := c.net.Host("s1").Listen(1)
	if err != nil {
		t.Fatal(err)
	}
	c.port, err = Listen(Config{
		Identity: identity(t, ca, tlsx.RoleServer, "s1"), Log: slog.New(slog.DiscardHandler),
		Listener: l, Dial: c.net.Host("s1").DialContext,
	})
	if err != nil {
		t.Fatal(err)
	}
	who := func(ctx context.Context) string {
		p, _ := peer.FromContext(ctx)
		info, ok := p.AuthInfo.(credentials.TLSInfo)
		if !ok {
			return "no TLS"
		}
		id, ok := tlsx.IdentityOf(info.State)
		if !ok {
			return "anonymous"
		}
		return id.String()
	}
	rpc := grpc.NewServer(grpc.UnaryInterceptor(func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
		if r, ok := req.(*healthpb.HealthCheckRequest); ok && r.Service == "who" {
			return nil, status.Error(codes.NotFound, who(ctx))
		}
		return next(ctx, req)
	}))
	healthpb.RegisterHealthServer(rpc, health.NewServer())
	rest := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, r.Proto)
	})
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() { served <- c.port.Serve(ctx, rpc, rest) }()
	t.Cleanup(func() {
		cancel()
		if err := <-served; err != nil {
			t.Errorf("Serve: %v", err)
		}
	})
	return c
}

func TestOnePortServesRaftGRPCAndREST(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := serve(t)
		agent := identity(t, c.ca, tlsx.RoleAgent, "a1")
		host := c.net.Host("a1")

		for _, who := range []struct {
			config *tls.Config
			want   string
		}{{agent.ClientConfig("h2"), "spiffe://c1/agent/a1"}, {anonymous(agent, "h2"), "anonymous"}} {
			conn, err := grpc.NewClient("passthrough:///s1:1", grpc.WithTransportCredentials(credentials.NewTLS(who.config)),
				grpc.WithContextDialer(func(ctx context.Context, a string) (net.Conn, error) { return host.DialContext(ctx, "", a) }))
			if err != nil {
				t.Fatal(err)
			}
			hc := healthpb.NewHealthClient(conn)
			if r, err := hc.Check(t.Context(), &healthpb.HealthCheckRequest{}); err != nil || r.Status != healthpb.HealthCheckResponse_SERVING {
				t.Errorf("gRPC: %v, %v", r, err)
			}
			if _, err := hc.Check(t.Context(), &healthpb.HealthCheckRequest{Service: "who"}); status.Convert(err).Message() != who.want {
				t.Errorf("gRPC identity is %v, want %s", err, who.want)
			}
			_ = conn.Close()
		}

		for _, proto := range []string{"http/1.1", "h2"} {
			tr := &http.Transport{DialContext: host.DialContext, TLSClientConfig: agent.ClientConfig(proto), ForceAttemptHTTP2: proto == "h2"}
			res, err := (&http.Client{Transport: tr}).Get("https://s1:1/v1/status")
			if err != nil {
				t.Fatal(err)
			}
			body, _ := io.ReadAll(res.Body)
			_ = res.Body.Close()
			tr.CloseIdleConnections()
			if want := map[string]string{"http/1.1": "HTTP/1.1", "h2": "HTTP/2.0"}[proto]; string(body) != want {
				t.Errorf("REST over %s: %q", proto, body)
			}
		}

		// Another server's Raft connection reaches this server's stream layer.
		other := &streamLayer{
			cfg:  Config{Identity: identity(t, c.ca, tlsx.RoleServer, "s2"), Dial: c.net.Host("s2").DialContext},
			done: make(chan struct{}), open: map[net.Conn]struct{}{},
		}
		out, err := other.Dial("s1:1", time.Second)
		if err != nil {
			t.Fatal(err)
		}
		in, err := c.port.StreamLayer().Accept()
		if err != nil {
			t.Fatal(err)
		}
		go func() { _, _ = io.WriteString(out, "ping") }()
		got := make([]byte, 4)
		if _, err := io.ReadFull(in, got); err != nil || string(got) != "ping" {
			t.Errorf("raft: %q, %v", got, err)
		}
		// Closing the layer ends connections on both sides at once.
		if err := c.port.StreamLayer().Close(); err != nil {
			t.Fatal(err)
		}
		if _, err := out.Read(got); err == nil {
			t.Error("the peer's connection outlived the layer")
		}
		_ = other.Close()
	})
}

func anonymous(k *tlsx.Keeper, protocols ...string) *tls.Config {
	c := k.ClientConfig(protocols...)
	c.GetClientCertificate = nil
	return c
}

func TestRaftProtocolRequiresServerCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := serve(t)
		agent := identity(t, c.ca, tlsx.RoleAgent, "a1")
		for name, config := range map[string]*tls.Config{
			"an agent":            agent.ClientConfig(RaftProtocol),
			"an anonymous client": anonymous(agent, RaftProtocol),
		} {
			raw, err := c.net.Host("a1").Dial("s1:1", time.Second)
			if err != nil {
				t.Fatal(err)
			}
			conn := tls.Client(raw, config)
			if err := conn.Handshake(); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			_ = conn.SetDeadline(time.Now().Add(time.Minute))
			if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
				t.Errorf("%s was not rejected: %v", name, err)
			}
			_ = conn.Close()
		}
		if n := len(c.port.raft.queue); n != 0 {
			t.Errorf("%d connections reached Raft", n)
		}
	})
}

func TestIdleClientTimesOutBeforeHandshake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := serve(t)
		raw, err := c.net.Host("a1").Dial("s1:1", time.Second)
		if err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		if _, err := raw.Read(make([]byte, 1)); err == nil {
			t.Fatal("got a response without sending anything")
		}
		if took := time.Since(start); took > 2*readHeaderTimeout {
			t.Errorf("after %v", took)
		}
	})
}

func TestHugeHeadersAreRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := serve(t)
		agent := identity(t, c.ca, tlsx.RoleAgent, "a1")
		tr := &http.Transport{DialContext: c.net.Host("a1").DialContext, TLSClientConfig: agent.ClientConfig("http/1.1")}
		defer tr.CloseIdleConnections()
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "https://s1:1/", nil)
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("X", strings.Repeat("x", 64<<10))
		res, err := (&http.Client{Transport: tr}).Do(req)
		if err == nil {
			defer res.Body.Close()
			if res.StatusCode != http.StatusRequestHeaderFieldsTooLarge {
				t.Errorf("status %d", res.StatusCode)
			}
		}
	})
}

func TestListenRejectsAgentCertificate(t *testing.T) {
	ca, err := tlsx.NewCA("c1")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Listen(Config{Listen: "127.0.0.1:0", Identity: identity(t, ca, tlsx.RoleAgent, "a1")}); err == nil {
		t.Error("Listen accepted an agent's certificate")
	}
}
