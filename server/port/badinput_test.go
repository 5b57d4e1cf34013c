package port

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/binary"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/forestall/forestall/internal/net/tlsx"
)

// dial opens a TLS connection to the port.
func (c *cluster) dial(t *testing.T, config *tls.Config) *tls.Conn {
	t.Helper()
	raw, err := c.net.Host("a1").Dial("s1:1", time.Second)
	if err != nil {
		t.Fatal(err)
	}
	conn := tls.Client(raw, config)
	if err := conn.Handshake(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = raw.Close() })
	return conn
}

// checkStillServes checks that the port still serves a new client.
func (c *cluster) checkStillServes(t *testing.T, who *tlsx.Keeper) {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///s1:1", grpc.WithTransportCredentials(credentials.NewTLS(who.ClientConfig("h2"))),
		grpc.WithContextDialer(func(ctx context.Context, a string) (net.Conn, error) { return c.net.Host("a2").DialContext(ctx, "", a) }))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{}); err != nil {
		t.Errorf("another client is not served: %v", err)
	}
}

// trickle sends a few bytes every five seconds, like a slowloris client, until the server
// closes the connection or an hour has passed. It returns the elapsed time.
func trickle(conn net.Conn, little string) time.Duration {
	began, closed := time.Now(), make(chan struct{})
	go func() {
		defer close(closed)
		_ = conn.SetReadDeadline(began.Add(time.Hour))
		_, _ = io.Copy(io.Discard, conn)
	}()
	for {
		select {
		case <-closed:
			return time.Since(began)
		case <-time.After(5 * time.Second):
			_, _ = io.WriteString(conn, little)
		}
	}
}

// A connection without a certificate is closed within a minute, even if it keeps sending data.
func TestAnonymousConnectionsExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := serve(t)
		agent := identity(t, c.ca, tlsx.RoleAgent, "a1")
		for name, input := range map[string]struct{ protocol, text string }{
			"a header that never ends": {"http/1.1", "GET / HTTP/1.1\r\nHost: s1\r\nX: "},
			"a body that never comes":  {"http/1.1", "POST / HTTP/1.1\r\nHost: s1\r\nContent-Length: 100000\r\n\r\nx"},
			"idle streams":             {"h2", preface + strings.Repeat(settings, 2) + headers(1, "POST", "/grpc.health.v1.Health/Check") + headers(3, "POST", "/grpc.health.v1.Health/Check")},
		} {
			conn := c.dial(t, anonymous(agent, input.protocol))
			if _, err := io.WriteString(conn, input.text); err != nil {
				t.Fatal(err)
			}
			if took := trickle(conn, map[string]string{"h2": ping, "http/1.1": "x"}[input.protocol]); took > anonymousLifetime+time.Second {
				t.Errorf("%s: held for %s", name, took)
			}
		}
		known := c.dial(t, agent.ClientConfig("h2"))
		if _, err := io.WriteString(known, preface+settings+headers(1, "POST", "/grpc.health.v1.Health/Check")); err != nil {
			t.Fatal(err)
		}
		if took := trickle(known, ping); took < 10*anonymousLifetime {
			t.Errorf("an agent's connection was closed after %s", took)
		}
	})
}

// Ambiguous requests are rejected and their connection is closed. Data that a proxy treats as
// a body must not become a request here (request smuggling).
func TestAmbiguousHTTPRequestsAreRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := serve(t)
		agent := identity(t, c.ca, tlsx.RoleAgent, "a1")
		const hidden = "GET /hidden HTTP/1.1\r\nHost: s1\r\n\r\n"
		for name, head := range map[string]string{
			"two lengths":                  "Content-Length: 5\r\nContent-Length: 6\r\n",
			"a length with a sign":         "Content-Length: +5\r\n",
			"an unknown transfer encoding": "Transfer-Encoding: xchunked\r\n",
			"two transfer encodings":       "Transfer-Encoding: chunked\r\nTransfer-Encoding: identity\r\n",
			"a space before the colon":     "Transfer-Encoding : chunked\r\n",
			"a folded header line":         "X: a\r\n b: c\r\nContent-Length : 5\r\n",
			"a NUL":                        "X: a\x00b\r\n",
			"two hosts":                    "Host: other\r\n",
		} {
			conn := c.dial(t, agent.ClientConfig("http/1.1"))
			if _, err := io.WriteString(conn, "POST / HTTP/1.1\r\nHost: s1\r\n"+head+"\r\n"+hidden); err != nil {
				t.Fatal(err)
			}
			r := bufio.NewReader(conn)
			res, err := http.ReadResponse(r, nil)
			if err != nil {
				t.Errorf("%s: %v", name, err)
				continue
			}
			_, _ = io.Copy(io.Discard, res.Body)
			_ = res.Body.Close()
			if res.StatusCode < 400 {
				t.Errorf("%s: %s", name, res.Status)
			}
			if more, err := http.ReadResponse(r, nil); err == nil {
				t.Errorf("%s: the smuggled request got a response: %s", name, more.Status)
				_ = more.Body.Close()
			}
			_ = conn.Close()
		}
		c.checkStillServes(t, agent)
	})
}

// Raw HTTP/2 framing, for sending requests that no client library would send.
const preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

var settings, ping = frame(4, 0, 0, ""), frame(6, 0, 0, "12345678")

func frame(kind, flags byte, stream uint32, payload string) string {
	head := binary.BigEndian.AppendUint32(nil, uint32(len(payload)))[1:]
	return string(binary.BigEndian.AppendUint32(append(head, kind, flags), stream)) + payload
}

// headers returns the HEADERS frame of a gRPC call, encoded as literals without indexing (RFC
// 7541, 6.2.2).
func headers(stream uint32, method, path string) string {
	var b strings.Builder
	for _, h := range [][2]string{{":method", method}, {":scheme", "https"}, {":path", path}, {":authority", "s1"}, {"content-type", "application/grpc"}, {"te", "trailers"}} {
		b.WriteByte(0)
		for _, s := range h {
			b.WriteByte(byte(len(s)))
			b.WriteString(s)
		}
	}
	return frame(1, 4, stream, b.String())
}

// Authorization uses the method that gRPC resolved, so a path without a leading slash must not
// resolve to any method (CVE-2026-33186).
func TestMalformedGRPCPathReachesNoMethod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := serve(t)
		agent := identity(t, c.ca, tlsx.RoleAgent, "a1")
		for _, path := range []string{"grpc.health.v1.Health/Check", "", "*", "//grpc.health.v1.Health/Check"} {
			conn := c.dial(t, agent.ClientConfig("h2"))
			call := headers(1, "POST", path) + frame(0, 1, 1, "\x00\x00\x00\x00\x00")
			if _, err := io.WriteString(conn, preface+settings+call); err != nil {
				t.Fatal(err)
			}
			_ = conn.SetReadDeadline(time.Now().Add(time.Second))
			got, _ := io.ReadAll(conn)
			if strings.Contains(string(got), "\x00\x00\x00\x00\x02\x08\x01") { // SERVING, as a gRPC message
				t.Errorf("%q was answered", path)
			}
			_ = conn.Close()
		}
		c.checkStillServes(t, agent)
	})
}

// A flood of cancelled streams must not delay other clients (CVE-2023-44487).
func TestRapidResetDoesNotBlockOtherClients(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := serve(t)
		agent := identity(t, c.ca, tlsx.RoleAgent, "a1")
		conn := c.dial(t, agent.ClientConfig("h2"))
		var wg sync.WaitGroup
		wg.Go(func() { _, _ = io.Copy(io.Discard, conn) })
		if _, err := io.WriteString(conn, preface+settings); err != nil {
			t.Fatal(err)
		}
		sent := 0
		for ; sent < 20000; sent++ {
			stream := uint32(2*sent + 1)
			if _, err := io.WriteString(conn, headers(stream, "POST", "/grpc.health.v1.Health/Check")+frame(3, 0, stream, "\x00\x00\x00\x08")); err != nil {
				break
			}
		}
		c.checkStillServes(t, agent)
		_ = conn.Close()
		wg.Wait()
	})
}

// One client must not be able to keep ten thousand streams open.
func TestIdleStreamsAreBoundedOnEachConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := serve(t)
		agent := identity(t, c.ca, tlsx.RoleAgent, "a1")
		conn := c.dial(t, agent.ClientConfig("h2"))
		refused := make(chan int, 1)
		go func() {
			n := 0
			for head := make([]byte, 9); ; {
				if _, err := io.ReadFull(conn, head); err != nil {
					refused <- n
					return
				}
				if head[3] == 3 { // RST_STREAM
					n++
				}
				_, _ = io.CopyN(io.Discard, conn, int64(head[0])<<16|int64(head[1])<<8|int64(head[2]))
			}
		}()
		_, _ = io.WriteString(conn, preface+settings)
		for i := range uint32(10000) {
			if _, err := io.WriteString(conn, headers(2*i+1, "POST", "/grpc.health.v1.Health/Check")); err != nil {
				break
			}
		}
		c.checkStillServes(t, agent)
		_ = conn.SetReadDeadline(time.Now().Add(time.Second))
		if n := <-refused; n < 10000-maxStreams {
			t.Errorf("%d of 10000 were refused, %d may be open", n, maxStreams)
		}
	})
}
