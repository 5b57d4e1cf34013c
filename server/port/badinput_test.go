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

// dial opens a TLS connection that speaks protocol.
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

// answers reports whether another client is served.
func (c *cluster) answers(t *testing.T, who *tlsx.Keeper) {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///s1:1", grpc.WithTransportCredentials(credentials.NewTLS(who.ClientConfig("h2"))),
		grpc.WithContextDialer(func(ctx context.Context, a string) (net.Conn, error) { return c.net.Host("a2").DialContext(ctx, "", a) }))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close() //nolint:errcheck // nothing is outstanding
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{}); err != nil {
		t.Errorf("nobody else is served: %v", err)
	}
}

// trickle says a little now and then, as slowloris does, until the server has closed
// the connection or an hour is over, and returns how long that took.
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

// TestWhoShowsNoCertificateKeepsNoConnection: what a stranger holds open is over
// within a minute, however slowly it speaks.
func TestWhoShowsNoCertificateKeepsNoConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := serve(t)
		agent := identity(t, c.ca, tlsx.RoleAgent, "a1")
		for name, say := range map[string]struct{ protocol, text string }{
			"a header that never ends": {"http/1.1", "GET / HTTP/1.1\r\nHost: s1\r\nX: "},
			"a body that never comes":  {"http/1.1", "POST / HTTP/1.1\r\nHost: s1\r\nContent-Length: 100000\r\n\r\nx"},
			"streams that say nothing": {"h2", preface + strings.Repeat(settings, 2) + headers(1, "POST", "/grpc.health.v1.Health/Check") + headers(3, "POST", "/grpc.health.v1.Health/Check")},
		} {
			conn := c.dial(t, anonymous(agent, say.protocol))
			if _, err := io.WriteString(conn, say.text); err != nil {
				t.Fatal(err)
			}
			if took := trickle(conn, map[string]string{"h2": ping, "http/1.1": "x"}[say.protocol]); took > strangersStay+time.Second {
				t.Errorf("%s: held for %s", name, took)
			}
		}
		known := c.dial(t, agent.ClientConfig("h2"))
		if _, err := io.WriteString(known, preface+settings+headers(1, "POST", "/grpc.health.v1.Health/Check")); err != nil {
			t.Fatal(err)
		}
		if took := trickle(known, ping); took < 10*strangersStay {
			t.Errorf("an agent's connection was closed after %s", took)
		}
	})
}

// TestRequestsThatTwoReadersWouldReadDifferentlyAreRefused, with the connection: what
// a proxy takes for a body must not become a request here.
func TestRequestsThatTwoReadersWouldReadDifferentlyAreRefused(t *testing.T) {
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
			"a line that goes on":          "X: a\r\n b: c\r\nContent-Length : 5\r\n",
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
				t.Errorf("%s: what was hidden in it was answered too: %s", name, more.Status)
				_ = more.Body.Close()
			}
			_ = conn.Close()
		}
		c.answers(t, agent)
	})
}

// What is left of HTTP/2 to say by hand what no client library says.
const preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

var settings, ping = frame(4, 0, 0, ""), frame(6, 0, 0, "12345678")

func frame(kind, flags byte, stream uint32, payload string) string {
	head := binary.BigEndian.AppendUint32(nil, uint32(len(payload)))[1:]
	return string(binary.BigEndian.AppendUint32(append(head, kind, flags), stream)) + payload
}

// headers begin a gRPC call: literals without an index (RFC 7541, 6.2.2).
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

// TestAPathWithoutASlashReachesNoMethod (CVE-2026-33186): rules go by the method that
// gRPC resolved, and such a path resolves to none.
func TestAPathWithoutASlashReachesNoMethod(t *testing.T) {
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
		c.answers(t, agent)
	})
}

// TestAStormOfCancelledCallsHoldsUpNobodyElse (rapid reset, CVE-2023-44487).
func TestAStormOfCancelledCallsHoldsUpNobodyElse(t *testing.T) {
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
		c.answers(t, agent)
		_ = conn.Close()
		wg.Wait()
	})
}

// TestIdleStreamsAreBoundedOnEachConnection: one client cannot have ten thousand.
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
		c.answers(t, agent)
		_ = conn.SetReadDeadline(time.Now().Add(time.Second))
		if n := <-refused; n < 10000-maxStreams {
			t.Errorf("%d of 10000 were refused, %d may be open", n, maxStreams)
		}
	})
}
