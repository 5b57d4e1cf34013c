package proxy

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/netutil"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing"
)

// keepAliveBackend responds with the number of each request on its connection, unless the path is /last and
// that number is above 1. It then closes the connection, as it does after a response to /close.
type keepAliveBackend struct {
	*backend
	requests, open atomic.Int64
}

func serveKeepAlive(t *testing.T) *keepAliveBackend {
	b := &keepAliveBackend{}
	b.backend = serve(t, "a", func(c *net.TCPConn) {
		b.open.Add(1)
		defer b.open.Add(-1)
		defer func() { _ = c.Close() }()
		for n, in := 1, bufio.NewReader(c); ; n++ {
			r, err := http.ReadRequest(in)
			if err != nil {
				return
			}
			if b.requests.Add(1); r.URL.Path == "/last" && n > 1 {
				return
			}
			status, surplus := http.StatusOK, ""
			switch r.URL.Path {
			case "/unread":
				status = http.StatusForbidden
			case "/surplus":
				surplus = "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nsecret"
			default:
				_, _ = io.Copy(io.Discard, r.Body)
			}
			if _, err := fmt.Fprintf(c, "HTTP/1.1 %d X\r\nContent-Length: 1\r\n\r\n%d%s", status, n, surplus); err != nil || r.URL.Path == "/close" {
				return
			}
		}
	})
	return b
}

// sendAlone sends a request on a new connection. A POST has a body.
func sendAlone(t *testing.T, address, request string, headers ...string) string {
	p, rest := dialPeer(t, address), "\r\n"
	if strings.HasPrefix(request, "POST") {
		rest = "Content-Length: 4\r\n\r\nbody"
	}
	p.send(request, " HTTP/1.1\r\nHost: shop\r\n", strings.Join(headers, ""), rest)
	return responseText(t, p.in)
}

func TestBackendConnectionsAreReusedWhereThatIsSafe(t *testing.T) {
	for name, c := range map[string]struct {
		first, header, second, want string
		requests                    int64
	}{
		"a read":                              {"GET /", "", "GET /", "200 OK 2", 2},
		"a write":                             {"POST /", "", "POST /", "200 OK 2", 2},
		"closed while idle":                   {"GET /close", "", "POST /", "200 OK 1", 2},
		"closed as a read arrives":            {"GET /", "", "GET /last", "200 OK 1", 3},
		"closed after it has read a write":    {"GET /", "", "POST /last", "502", 2},
		"closed after it has read a deletion": {"GET /", "", "DELETE /last", "502", 2},
		"an unread body":                      {"POST /unread", "", "GET /", "200 OK 1", 2},
		"bytes after a response":              {"GET /surplus", "", "GET /", "200 OK 1", 2},
		"an authenticated connection":         {"GET /", "Authorization: NTLM eA==\r\n", "GET /", "200 OK 1", 2},
	} {
		t.Run(name, func(t *testing.T) {
			b := serveKeepAlive(t)
			address := httpRouter(t, b.address(), nil)
			if sendAlone(t, address, c.first, c.header); c.first == "GET /close" {
				until(t, func() bool { return b.open.Load() == 0 })
			}
			if got := sendAlone(t, address, c.second); !strings.HasPrefix(got, c.want) || b.requests.Load() != c.requests {
				t.Errorf("got %q after %d requests", got, b.requests.Load())
			}
		})
	}
}

func TestWritesGetNewConnectionsAfterACloseWithoutNotice(t *testing.T) {
	address := httpRouter(t, serveKeepAlive(t).address(), nil)
	for _, request := range []string{"GET /", "GET /last", "POST /last", "POST /last"} {
		if got := sendAlone(t, address, request); got != "200 OK 1" {
			t.Errorf("%s: %s", request, got)
		}
	}
}

func TestDrainAndFailureCloseIdleConnections(t *testing.T) {
	for name, change := range map[string]func(*Proxy, forestall.Route){
		"drain":   func(p *Proxy, r forestall.Route) { apply(t, p, routing.Drain(r, "a", time.Now().Add(time.Hour))) },
		"failure": func(p *Proxy, _ forestall.Route) { p.SetFailed([]forestall.ResourceID{"a"}) },
		"removal": func(p *Proxy, r forestall.Route) { noError(t, p.Remove(t.Context(), r.Group)) },
	} {
		b, p := serveKeepAlive(t), run(t, Config{DialTimeout: time.Minute})
		r := routeOf(1, 0, end("a", b.address(), 100))
		r.Listen.Protocol = forestall.ProtocolHTTP
		sendAlone(t, apply(t, p, r), "GET /")
		r.Version++
		if change(p, r); p.idleConns.Used() != 0 {
			t.Errorf("%s: a connection is still in the pool", name)
		}
		until(t, func() bool { return b.open.Load() == 0 })
	}
}

func TestServerWithOneConnectionAtATimeIsNotOccupied(t *testing.T) {
	for _, serial := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			m := newHTTPFixture(t, "a")
			l, err := m.net.Host("a").Listen(81)
			if noError(t, err); serial {
				l = netutil.LimitListener(l, 1)
			}
			var opened atomic.Int64
			server := &http.Server{Handler: http.HandlerFunc(scripted), ConnState: func(_ net.Conn, s http.ConnState) {
				if s == http.StateNew {
					opened.Add(1)
				}
			}}
			go func() { _ = server.Serve(l) }()
			defer func() { _ = server.Close() }()
			r := m.proxy.Routes()[0]
			r.Version, r.Listen.Protocol, r.Endpoints = 2, forestall.ProtocolHTTP, []forestall.Endpoint{end("a", "a:81", 100)}
			noError(t, m.proxy.Apply(t.Context(), r))
			client := &http.Client{Timeout: time.Second, Transport: &http.Transport{DialContext: m.net.Host("client").DialContext, DisableKeepAlives: true}}
			probe := time.AfterFunc(5*time.Second, func() {
				if res, err := client.Get("http://a:81/"); err != nil || res.Body.Close() != nil {
					t.Errorf("serial %t: the probe got %v", serial, err)
				}
			})
			defer probe.Stop()
			for range 200 {
				play(client, "/", "50ms", time.Second)
			}
			if e := counts(t, m.proxy, "a"); e.Served != 200 || !serial && opened.Load() > 3 {
				t.Errorf("serial %t: %d connections, %+v", serial, opened.Load(), e)
			}
		})
	}
}
