package proxy

import (
	"bufio"
	"context"
	"io"
	"maps"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/net/proxyproto"
	"github.com/forestall/forestall/internal/testkit/memnet"
)

// routeInMemory starts a router with the endpoints a, b and so on, and returns an HTTP/2 client of it.
func routeInMemory(t *testing.T, cfg Config, protocol string, backends ...http.HandlerFunc) (*Proxy, *http.Client) {
	network := memnet.New(1)
	router, r := network.Host("router"), routeOf(1, time.Minute)
	cfg.Listen = func(string) (net.Listener, error) { return router.Listen(80) }
	cfg.Dial = func(ctx context.Context, a string) (net.Conn, error) { return router.DialContext(ctx, "tcp", a) }
	r.Listen.Address, r.Listen.Protocol = "router:80", protocol
	for i, handler := range backends {
		name, server := string(rune('a'+i)), &http.Server{Handler: handler, Protocols: onlyHTTP(2)}
		server.Protocols.SetHTTP1(true)
		l, err := network.Host(name).Listen(80)
		noError(t, err)
		go func() { _ = server.Serve(l) }() // ends with Close
		t.Cleanup(func() { _ = server.Close() })
		r.Endpoints = append(r.Endpoints, end(name, name+":80", 100))
	}
	p := run(t, cfg)
	synctest.Wait()
	apply(t, p, r)
	return p, &http.Client{Transport: &http.Transport{Protocols: onlyHTTP(2), DialContext: network.Host("client").DialContext}}
}

// statusOf returns the status of a GET request, or 0 after an error.
func statusOf(c *http.Client, path string) int {
	res, err := c.Get("http://router" + path)
	if err != nil || res.Body.Close() != nil {
		return 0
	}
	return res.StatusCode
}

func TestConcurrentStreamsCountTowardsTheConnectionLimit(t *testing.T) {
	for _, protocol := range []string{forestall.ProtocolHTTP, forestall.ProtocolHTTP2} {
		synctest.Test(t, func(t *testing.T) {
			_, client := routeInMemory(t, Config{MaxConns: 3}, protocol, func(http.ResponseWriter, *http.Request) { time.Sleep(time.Second) })
			statusOf(client, "/") // opens the connection
			for round := range 2 {
				synctest.Wait()
				statuses, got := make(chan int), map[int]int{}
				for range 10 {
					go func() { statuses <- statusOf(client, "/") }()
				}
				for range 10 {
					got[<-statuses]++
				}
				if want := map[int]int{200: 3, 503: 7}; !maps.Equal(got, want) {
					t.Errorf("%s, round %d: statuses %v, want %v", protocol, round, got, want)
				}
			}
		})
	}
}

func TestBackendConnectionWithAProxyHeaderEndsWithItsClient(t *testing.T) {
	closed := make(chan struct{}, 2)
	b := serve(t, "a", func(c *net.TCPConn) {
		in := bufio.NewReader(c)
		_, _ = proxyproto.Read(in) // after any error, the client gets another status
		_, _ = in.Discard(len(http2.ClientPreface))
		f := http2.NewFramer(c, in)
		if _, err := awaitFrame[*http2.HeadersFrame](f); err == nil && f.WriteSettings() == nil {
			const status404 = 0x80 | 13 // in HPACK's static table
			_ = f.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: []byte{status404}, EndHeaders: true, EndStream: true})
			_, _ = io.Copy(io.Discard, in)
		}
		closed <- struct{}{}
	})
	r := routeOf(1, time.Minute, end("a", b.address(), 100))
	r.Listen.Protocol, r.Listen.ProxyProtocol = forestall.ProtocolHTTP2, "v2"
	address := apply(t, run(t, Config{DialTimeout: time.Minute}), r)
	if status, _, _ := sendLines(t, address, "GET / HTTP/1.1", "Host: shop", "Connection: close"); status != http.StatusNotFound {
		t.Fatalf("status %d", status)
	}
	select {
	case <-closed:
	case <-time.After(idleCheck / 4):
		t.Error("the backend connection is still open")
	}
}
