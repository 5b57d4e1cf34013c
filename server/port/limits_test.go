package port

import (
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/forestall/forestall/internal/net/tlsx"
)

// FuzzPort sends bytes before or after the TLS handshake. The port must close the
// connection and keep serving other clients.
func FuzzPort(f *testing.F) {
	f.Add(uint8(0), "\x16\x03\x01\xff\xff")
	f.Add(uint8(1), "POST / HTTP/1.1\r\nHost: s1\r\nTransfer-Encoding: chunked\r\n\r\nffffffff\r\n")
	f.Add(uint8(2), "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"+frame(4, 0, 0, "")+headers(1, "POST", "/grpc.health.v1.Health/Check"))
	f.Add(uint8(3), "\x00\x80")
	f.Fuzz(func(t *testing.T, choice uint8, data string) {
		synctest.Test(t, func(t *testing.T) {
			c := serve(t)
			agent := identity(t, c.ca, tlsx.RoleAgent, "a1")
			var conn net.Conn
			var err error
			if protocol := []string{"", "http/1.1", "h2", RaftProtocol, tlsx.GRPCProtocol}[choice%5]; protocol != "" {
				conn = c.dial(t, anonymous(agent, protocol))
			} else if conn, err = c.net.Host("a1").Dial("s1:1", time.Second); err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			began := time.Now()
			_ = conn.SetDeadline(began.Add(time.Hour))
			_, _ = io.WriteString(conn, data)
			_, _ = io.Copy(io.Discard, conn)
			if open := time.Since(began); open > 2*anonymousLifetime {
				t.Errorf("the connection stayed open for %s", open)
			}
			c.checkStillServes(t, agent)
			time.Sleep(time.Second) // net/http lingers after some errors
		})
	})
}

func TestNativeGRPCRequiresACertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := serve(t)
		if data, _ := io.ReadAll(c.dial(t, anonymous(identity(t, c.ca, tlsx.RoleAgent, "a1"), tlsx.GRPCProtocol))); len(data) > 0 {
			t.Errorf("the server sent %q", data)
		}
	})
}

func TestAnonymousRequestsAreRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		handler, statuses := limitAnonymous(http.NotFoundHandler()), map[int]int{}
		for range 2001 {
			w := httptest.NewRecorder()
			handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "https://s1/", nil))
			statuses[w.Code]++
		}
		if statuses[http.StatusTooManyRequests] != 1 {
			t.Errorf("responses by status: %v", statuses)
		}
	})
}
