package proxy

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/forestall/forestall/api/forestall"
)

// httpRouter starts a router in front of one backend and returns its address.
func httpRouter(t *testing.T, backend string, change func(*forestall.ListenSpec)) string {
	r := routeOf(1, 0, end("a", backend, 100)) // hold_for 0 disables retries
	r.Listen.Protocol = forestall.ProtocolHTTP
	if change != nil {
		change(&r.Listen)
	}
	return apply(t, run(t, Config{DialTimeout: time.Minute}), r)
}

// peer is one end of a scripted exchange. It writes raw bytes and records what it reads.
type peer struct {
	*net.TCPConn
	in   *bufio.Reader
	seen []string
}

func newPeer(c net.Conn) *peer {
	c.SetDeadline(time.Now().Add(20 * time.Second))
	return &peer{TCPConn: c.(*net.TCPConn), in: bufio.NewReader(c)}
}

func (p *peer) send(parts ...string) { io.WriteString(p, strings.Join(parts, "")) }
func (p *peer) note(what ...any)     { p.seen = append(p.seen, fmt.Sprintln(what...)) }

// noteHeader records the received headers, except those that the router is documented to
// change.
func (p *peer) noteHeader(h http.Header) {
	for _, name := range []string{"Connection", "X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto", "X-Real-Ip"} {
		h.Del(name)
	}
	if h.Get("Content-Length") == "0" {
		h.Del("Content-Length")
	}
	p.note(fmt.Sprintf("%q", h))
}

func (p *peer) noteBody(r io.Reader) {
	b, err := io.ReadAll(r)
	p.note(fmt.Sprintf("%d bytes %.6x, complete %v", len(b), sha256.Sum256(b), err == nil))
}

// payload is a message body in two parts, with its framing.
type payload struct {
	header, first, rest string
	firstSize           int64
}

func choose[T any](r *rand.Rand, from ...T) T { return from[r.IntN(len(from))] }

func several(r *rand.Rand, after string, from ...string) (out string) {
	for range r.IntN(5) {
		out += choose(r, from...) + after
	}
	return out
}

func drawPayload(r *rand.Rand, framings ...string) payload {
	a := choose(r, "<html>", "\x1f\x8b\x08\x00", "data: 1\n\n", "a=1;b=2")
	b := strings.Repeat("\x00\xff\r\n0", choose(r, 1, 900, 20000))
	p := payload{first: a, rest: b, firstSize: int64(len(a))}
	switch choose(r, framings...) {
	case "none":
		return payload{}
	case "empty":
		return payload{header: "Content-Length: 0\r\n"}
	case "length":
		p.header = fmt.Sprintf("Content-Length: %d\r\n", len(a)+len(b))
	case "chunked":
		p.header = "Transfer-Encoding: chunked\r\n" + choose(r, "", "Trailer: Checksum\r\n")
		p.first = fmt.Sprintf("%x\r\n%s\r\n", len(a), a)
		p.rest = fmt.Sprintf("%x\r\n%s\r\n0\r\n%s\r\n", len(b), b, several(r, "\r\n", "Checksum: 1", "Grpc-Status: 0"))
	}
	return p
}

// script is a generated HTTP exchange.
type script struct {
	mode                    string
	method, request         string // request line and headers
	informational, response string // 1xx responses; status line and headers
	up, down                payload
}

func drawScript(r *rand.Rand) script {
	s := script{
		mode:          choose(r, "plain", "plain", "plain", "duplex", "continue", "reject", "truncate", "upgrade"),
		method:        choose(r, "GET", "GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "TRACE", "PROPFIND", "M-SEARCH", "get"),
		informational: choose(r, "", "", "HTTP/1.1 102 Processing\r\n\r\n", "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 103 Early Hints\r\nLink: </b>\r\n\r\n"),
		up:            drawPayload(r, "none", "empty", "length", "chunked"),
		down:          drawPayload(r, "close", "empty", "length", "chunked"),
	}
	target := choose(r, "/", "/", "//") + several(r, "", "a", "/", "../", "./", "%2F", "%2f", "%41", "%00", ";v=1", "|", "{x}", "é", "\xff", `\`, `"`, "#", ":", "*", "+") +
		choose(r, "", "?"+several(r, "", "b=1&a=2", ";", "%zz", "%", "+", "&", "?", "x[]=|", "é", "#"))
	if s.method == "OPTIONS" {
		target = choose(r, target, "*")
	}
	common := []string{"X-Empty:", "X-List: a, b", "x-list: c", "X_Under: 1", "X-Bytes: \xe9\t\"", "Content-Encoding: gzip", "Content-Type: text/x", "X-Big: " + strings.Repeat("x", 9000)}
	s.request = s.method + " " + target + " HTTP/1.1\r\nHost: " + choose(r, "shop", "Shop.Example.:80", "[::1]:8080") + "\r\n" + several(r, "\r\n", common...) +
		several(r, "\r\n", "Accept-Encoding: gzip, br", "Cookie: a=1", "Range: bytes=0-3", "User-Agent: x", "User-Agent:", "Authorization: Basic eA==", "Via: 1.1 x") + choose(r, "", "TE: trailers\r\n")
	status := choose(r, 200, 200, 201, 204, 206, 299, 301, 304, 401, 404, 500, 503)
	headers := several(r, "\r\n", common...) + several(r, "\r\n", "Set-Cookie: a=1", "Set-Cookie: b=2", "Location: ../x y", "Date: Thu, 01 Jan 2026 00:00:00 GMT", "ETag: W/\"1\"", "Server: x")
	switch s.mode {
	case "continue", "reject":
		s.request, s.up = s.request+"Expect: 100-continue\r\n", drawPayload(r, "length", "chunked")
	case "truncate":
		s.down.rest = s.down.rest[:min(3, len(s.down.rest))]
	case "upgrade":
		const upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n"
		s.request, headers, status = s.request+upgrade, headers+upgrade, 101
		s.up, s.down = drawPayload(r, "close"), drawPayload(r, "close")
	}
	if status == 204 {
		s.down = payload{}
	} else if status == 304 || s.method == "HEAD" && status != 101 {
		s.down = payload{header: choose(r, "", "Content-Length: 7\r\n")}
	}
	if s.mode == "duplex" && s.down.firstSize == 0 {
		s.mode = "plain"
	}
	s.response = fmt.Sprintf("HTTP/1.1 %d Reason\r\n%s", status, headers)
	return s
}

// backend acts as the server. It sends the rest of its response only after the client has
// received the first part, so a router that buffers cannot pass.
func (s script) backend(p *peer, received <-chan struct{}) {
	req, err := http.ReadRequest(p.in)
	if err != nil {
		p.note(err)
		return
	}
	p.note(req.Method, req.RequestURI, req.Host)
	p.noteHeader(req.Header)
	if s.mode == "continue" {
		p.send("HTTP/1.1 100 Continue\r\n\r\n")
	}
	if s.mode != "duplex" && s.mode != "reject" {
		p.noteBody(req.Body)
	}
	p.send(s.informational, s.response, s.down.header, "\r\n", s.down.first)
	<-received
	switch s.mode {
	case "duplex":
		p.noteBody(req.Body)
	case "upgrade":
		p.noteBody(p.in)
	}
	p.note(req.Trailer)
	p.send(s.down.rest)
}

func (s script) client(p *peer, received chan<- struct{}) {
	defer close(received)
	switch head := s.request + s.up.header + "\r\n"; s.mode {
	case "continue", "reject":
		p.send(head)
	case "duplex", "upgrade":
		p.send(head, s.up.first)
	default:
		p.send(head, s.up.first, s.up.rest)
	}
	var res *http.Response
	for res == nil || res.StatusCode < 200 && res.StatusCode != http.StatusSwitchingProtocols {
		var err error
		if res, err = http.ReadResponse(p.in, &http.Request{Method: s.method}); err != nil {
			p.note(err)
			return
		}
		p.note(res.StatusCode)
		p.noteHeader(res.Header)
		if res.StatusCode == http.StatusContinue {
			p.send(s.up.first, s.up.rest)
		}
	}
	body := io.Reader(res.Body)
	if s.mode == "upgrade" {
		body = p.in
	}
	p.noteBody(io.LimitReader(body, s.down.firstSize))
	received <- struct{}{}
	switch s.mode {
	case "duplex":
		p.send(s.up.rest)
	case "upgrade":
		p.send(s.up.rest)
		p.CloseWrite()
	}
	p.noteBody(body)
	p.note(res.Trailer)
}

// play runs the scripted HTTP exchange through address, and returns what the client and the
// backend each received.
func (s script) play(t *testing.T, backend *net.TCPListener, address string) map[string][]string {
	received, served := make(chan struct{}, 1), make(chan []string, 1)
	backend.SetDeadline(time.Now().Add(20 * time.Second))
	go func() {
		defer close(served)
		if c, err := backend.Accept(); err == nil {
			defer c.Close()
			p := newPeer(c)
			s.backend(p, received)
			served <- p.seen
		}
	}()
	p := dialPeer(t, address)
	defer p.Close()
	s.client(p, received)
	return map[string][]string{"client": p.seen, "backend": <-served}
}

func dialPeer(t *testing.T, address string) *peer {
	c, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return newPeer(c)
}

func TestHTTPRouterIsTransparent(t *testing.T) {
	backend, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer backend.Close()
	direct := backend.Addr().String()
	routers := []string{httpRouter(t, direct, nil), httpRouter(t, direct, func(l *forestall.ListenSpec) {
		l.AnswerWithin, l.HedgeAfter = forestall.Duration(time.Hour), forestall.Duration(time.Hour)
	})}
	for seed := range uint64(1000) {
		s := drawScript(rand.New(rand.NewPCG(seed, 0)))
		want := s.play(t, backend, direct)
		if len(want["client"]) < 5 || len(want["backend"]) < 3 {
			t.Fatalf("seed %d: the exchange fails without the router: %q", seed, want)
		}
		if diff := cmp.Diff(want, s.play(t, backend, routers[seed%2])); diff != "" {
			t.Fatalf("seed %d, %s, %.80q (-direct +routed):\n%.2000s", seed, s.mode, s.request, diff)
		}
	}
}

func TestEarlyResponseToUploadReachesClient(t *testing.T) {
	b := serve(t, "a", func(c *net.TCPConn) {
		io.CopyN(io.Discard, c, 100<<10)
		io.WriteString(c, "HTTP/1.1 413 Too Large\r\nContent-Length: 0\r\n\r\n")
	})
	address, body := httpRouter(t, b.address(), nil), strings.Repeat("x", 4<<20)
	for range 20 {
		p := dialPeer(t, address)
		go p.send("PUT / HTTP/1.1\r\nHost: shop\r\nContent-Length: 4194304\r\n\r\n", body)
		if res, err := http.ReadResponse(p.in, nil); err != nil || res.StatusCode != http.StatusRequestEntityTooLarge {
			t.Fatal(res, err)
		}
		p.Close()
	}
}

func TestForwardingHeadersAreKeptOnlyFromTrustedProxies(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Seen", fmt.Sprint(r.Header["X-Forwarded-For"], r.Header["X-Forwarded-Proto"], r.Header["X-Forwarded-Host"], r.Header["Forwarded"], r.Header["Upgrade"],
			r.Header["X-Real-Ip"]))
	}))
	defer s.Close()
	const (
		all      = "X-Forwarded-For: 203.0.113.7\r\nX-Forwarded-Proto: https\r\nX-Forwarded-Host: a.example\r\nForwarded: for=x\r\nX-Real-IP: 192.0.2.9\r\n"
		replaced = "[127.0.0.1] [http] [shop] [] [] [127.0.0.1]"
		kept     = "[203.0.113.7, 127.0.0.1] [https] [a.example] [for=x] [] [192.0.2.9]"
	)
	for _, c := range []struct{ trusted, headers, want string }{
		{"", all, replaced},
		{"10.0.0.0/8 ::1", all, replaced},
		{"127.0.0.1", all, kept},
		{"::1 127.0.0.0/8", all, kept},
		{"127.0.0.1", "", replaced},
		{"127.0.0.1", "X-Forwarded-For: 192.0.2.9, 203.0.113.7\r\n", "[192.0.2.9, 203.0.113.7, 127.0.0.1] [http] [shop] [] [] [203.0.113.7]"},
		{"", "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AA\r\n", replaced},
	} {
		p := dialPeer(t, httpRouter(t, s.Listener.Addr().String(), func(l *forestall.ListenSpec) { l.TrustedProxies = strings.Fields(c.trusted) }))
		p.send("GET / HTTP/1.1\r\nHost: shop\r\n", c.headers, "\r\n")
		if res, err := http.ReadResponse(p.in, nil); err != nil || res.Header.Get("Seen") != c.want {
			t.Errorf("%+v: %v, %v", c, res, err)
		}
	}
}

func TestRouterSurvivesMalformedInput(t *testing.T) {
	for protocol, c := range map[string]struct{ request, response string }{
		forestall.ProtocolHTTP:     {"POST /a?b HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\nA: b\r\n\r\n", "HTTP/1.1 204 No Content\r\n"},
		forestall.ProtocolPostgres: {"\x00\x00\x00\x10\x00\x03\x00\x00user\x00a\x00\x00" + string(encode('Q', text("set a.b"))) + string(stateRequest), string(encode('Z', []byte("I")))},
	} {
		b := serve(t, "a", func(conn *net.TCPConn) {
			conn.Read(make([]byte, 1))
			io.WriteString(conn, c.response+"\r\n")
			io.Copy(io.Discard, conn)
		})
		address := httpRouter(t, b.address(), func(l *forestall.ListenSpec) { l.Protocol = protocol })
		for i := range min(len(c.request), 80) {
			for _, rest := range []string{"", "\x00" + c.request[i+1:], "\xff" + c.request[i+1:]} {
				visit(address, c.request[:i]+rest)
			}
		}
		p := dialPeer(t, address)
		p.send(c.request)
		if got, err := p.in.Peek(len(c.response)); !bytes.Equal(got, []byte(c.response)) {
			t.Errorf("%s: a valid request afterwards got %q, %v", protocol, got, err)
		}
		p.Close()
	}
}

func TestConnectionSurvivesEarlyResponseToSmallUpload(t *testing.T) {
	b := serve(t, "a", func(c *net.TCPConn) {
		http.ReadRequest(bufio.NewReader(c))
		io.WriteString(c, "HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n")
	})
	p := dialPeer(t, httpRouter(t, b.address(), nil))
	for range 20 {
		p.send("POST / HTTP/1.1\r\nHost: shop\r\nContent-Length: 4\r\n\r\n")
		if res, err := http.ReadResponse(p.in, nil); err != nil || res.StatusCode != http.StatusUnauthorized {
			t.Fatal(res, err)
		}
		p.send("body")
	}
}
