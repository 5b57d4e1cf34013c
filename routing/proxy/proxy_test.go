package proxy

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc/test/bufconn"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/testkit/bitrot"
)

// backend is a real TCP endpoint. It sends its name and then echoes until EOF.
type backend struct {
	net.Listener
	name string
	wg   sync.WaitGroup
}

func serve(t *testing.T, name string, handle func(*net.TCPConn)) *backend {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	b := &backend{Listener: l, name: name}
	if handle == nil {
		handle = func(c *net.TCPConn) {
			io.WriteString(c, name+"\n")
			io.Copy(c, c)
		}
	}
	b.wg.Go(func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			b.wg.Go(func() { defer c.Close(); handle(c.(*net.TCPConn)) })
		}
	})
	t.Cleanup(func() { l.Close() })
	return b
}

func (b *backend) address() string { return b.Addr().String() }

// closedPort returns an address on which nothing listens.
func closedPort(t *testing.T) string {
	addresses, err := local.Ports(1)
	if err != nil {
		t.Fatal(err)
	}
	return addresses[0]
}

func run(t *testing.T, cfg Config) *Proxy {
	t.Helper()
	cfg.Log = slog.New(slog.DiscardHandler)
	p, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	ready := make(chan struct{})
	go func() { close(ready); done <- p.Run(ctx) }()
	<-ready
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return p
}

func routeOf(version uint64, hold time.Duration, ends ...forestall.Endpoint) forestall.Route {
	return forestall.Route{
		Group: "shop", Version: version, Epoch: 1, Endpoints: ends,
		Listen: forestall.ListenSpec{Address: "127.0.0.1:0", HoldFor: forestall.Duration(hold), HoldMax: 8},
	}
}

func end(name, address string, weight int) forestall.Endpoint {
	return forestall.Endpoint{Resource: forestall.ResourceID(name), Address: address, Weight: weight}
}

func apply(t *testing.T, p *Proxy, r forestall.Route) string {
	t.Helper()
	for {
		if err := p.Apply(t.Context(), r); err != nil {
			t.Fatal(err)
		}
		if a := p.Addresses()[r.Group]; a != "" || r.Listen.Address == "" {
			return a
		}
		// Run has not started yet, so there is no listener. Try again.
	}
}

// visit sends text, half-closes the connection and returns the whole response.
func visit(address, text string) (string, error) {
	c, err := net.Dial("tcp", address)
	if err != nil {
		return "", err
	}
	defer c.Close()
	if _, err := io.WriteString(c, text); err != nil {
		return "", err
	}
	if err := c.(*net.TCPConn).CloseWrite(); err != nil {
		return "", err
	}
	b, err := io.ReadAll(c)
	return string(b), err
}

func counts(t *testing.T, p *Proxy, name string) forestall.EndpointStatus {
	t.Helper()
	for _, e := range p.Status()[0].Endpoints {
		if string(e.Resource) == name {
			return e
		}
	}
	t.Fatalf("no %s in %+v", name, p.Status())
	return forestall.EndpointStatus{}
}

// until polls until cond is true.
func until(t *testing.T, cond func() bool) {
	t.Helper()
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for !cond() {
		select {
		case <-tick.C:
		case <-t.Context().Done():
			t.Fatal("the test ended first")
		}
	}
}

func TestConnectionsFollowTheWeightsExactly(t *testing.T) {
	a, b := serve(t, "a", nil), serve(t, "b", nil)
	p := run(t, Config{})
	addr := apply(t, p, routeOf(1, 0, end("a", a.address(), 75), end("b", b.address(), 25)))
	for range 40 {
		if _, err := visit(addr, "hello"); err != nil {
			t.Fatal(err)
		}
	}
	until(t, func() bool { return counts(t, p, "a").Open+counts(t, p, "b").Open == 0 })
	if a, b := counts(t, p, "a"), counts(t, p, "b"); a.Total != 30 || b.Total != 10 || b.Bytes != 10*(5+2+5) {
		t.Errorf("a %+v, b %+v", a, b)
	}
}

func TestLargeTransferWithHalfClose(t *testing.T) {
	const size = 8 << 20
	b := serve(t, "b", func(c *net.TCPConn) { // responds only after it has read the whole request
		h := sha256.New()
		n, _ := io.Copy(h, c)
		fmt.Fprintf(c, "%d %x ", n, h.Sum(nil))
		c.Write(bytes.Repeat([]byte("y"), size))
	})
	p := run(t, Config{})
	addr := apply(t, p, routeOf(1, 0, end("b", b.address(), 100)))
	data := bytes.Repeat([]byte("x"), size)
	got, err := visit(addr, string(data))
	want := fmt.Sprintf("%d %x %s", size, sha256.Sum256(data), bytes.Repeat([]byte("y"), size))
	if err != nil || got != want {
		t.Fatalf("got %d bytes, want %d, err %v", len(got), len(want), err)
	}
}

func TestRefusedConnectionIsRetriedOnAnotherEndpoint(t *testing.T) {
	b := serve(t, "b", nil)
	p := run(t, Config{})
	addr := apply(t, p, routeOf(1, 0, end("a", closedPort(t), 99), end("b", b.address(), 1)))
	for range 20 {
		if got, err := visit(addr, ""); err != nil || got != "b\n" {
			t.Fatalf("got %q, %v", got, err)
		}
	}
	if a := counts(t, p, "a"); a.Failed == 0 || a.Failed > 19 || a.Total != 0 || a.Retried != a.Failed {
		t.Errorf("a %+v: want failures, but fewer than connections: it is tried last while suspect", a)
	}
}

func TestConnectionIsQueuedUntilRouteHasEndpoint(t *testing.T) {
	b := serve(t, "b", nil)
	p := run(t, Config{})
	addr := apply(t, p, routeOf(1, time.Minute))
	got := make(chan string, 1)
	go func() { s, _ := visit(addr, "x"); got <- s }()
	until(t, func() bool { return p.Status()[0].Waiting == 1 })
	apply(t, p, routeOf(2, time.Minute, end("b", b.address(), 100)))
	if s := <-got; s != "b\nx" {
		t.Errorf("got %q", s)
	}
}

func TestQueuedConnectionsResumeWhenEndpointRecovers(t *testing.T) {
	address := closedPort(t)
	p := run(t, Config{})
	addr := apply(t, p, routeOf(1, time.Minute, end("b", address, 100)))
	got := make(chan string, 5)
	for range 5 {
		go func() { s, _ := visit(addr, "x"); got <- s }()
	}
	until(t, func() bool { return p.Status()[0].Waiting == 5 })
	l, err := net.Listen("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			io.WriteString(c, "back")
			c.Close()
		}
	}()
	for range 5 {
		if s := <-got; s != "back" {
			t.Errorf("got %q", s)
		}
	}
	if n := counts(t, p, "b").Failed; n < 1 || n > 5 {
		t.Errorf("%d failures counted for 5 connections: polling must not count", n)
	}
}

func TestConnectionQueueHasSizeAndTimeLimits(t *testing.T) {
	p := run(t, Config{})
	r := routeOf(1, 50*time.Millisecond)
	r.Listen.HoldMax = 1
	addr := apply(t, p, r)
	got := make(chan error, 2)
	for range 2 {
		go func() { _, err := visit(addr, ""); got <- err }()
	}
	for range 2 {
		if err := <-got; !errors.Is(err, syscall.ECONNRESET) && !errors.Is(err, syscall.EPIPE) && !errors.Is(err, syscall.ENOTCONN) {
			t.Errorf("got %v, want a reset", err)
		}
	}
}

func TestShutdownLetsActiveRequestFinish(t *testing.T) {
	asked, answer := make(chan struct{}), make(chan struct{})
	b := serve(t, "a", func(c *net.TCPConn) {
		if _, err := io.ReadFull(c, make([]byte, 4)); err != nil {
			return // a connection that only tests whether the router listens
		}
		close(asked)
		<-answer
		io.WriteString(c, "done")
	})
	p, err := New(Config{Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- p.Run(ctx) }()
	address := apply(t, p, routeOf(1, time.Second, end("a", b.address(), 100)))
	c, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	io.WriteString(c, "work")
	<-asked
	stop()
	until(t, func() bool {
		// The kernel can drop a SYN that arrives while the listener closes. Its retransmission
		// after a second would outlast shutdownGrace, so each attempt has a short timeout.
		late, err := net.DialTimeout("tcp", address, 20*time.Millisecond)
		if err == nil {
			late.Close()
		}
		return errors.Is(err, syscall.ECONNREFUSED)
	})
	close(answer)
	if got, err := io.ReadAll(c); string(got) != "done" || err != nil {
		t.Errorf("got %q, %v", got, err)
	}
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

func TestDrainingEndpointKeepsConnectionsUntilDeadline(t *testing.T) {
	a, b := serve(t, "a", nil), serve(t, "b", nil)
	p := run(t, Config{})
	addr := apply(t, p, routeOf(1, 0, end("a", a.address(), 100)))
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	buf := make([]byte, 2)
	if _, err := io.ReadFull(c, buf); err != nil || string(buf) != "a\n" {
		t.Fatalf("%q %v", buf, err)
	}
	old := end("a", a.address(), 0)
	old.Draining, old.DrainBy = true, time.Now().Add(time.Hour)
	apply(t, p, routeOf(2, 0, old, end("b", b.address(), 100)))
	if got, err := visit(addr, ""); err != nil || got != "b\n" {
		t.Fatalf("new connection: %q %v", got, err)
	}
	if _, err := c.Write([]byte("zz")); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(c, buf); err != nil || string(buf) != "zz" {
		t.Fatalf("old connection: %q %v", buf, err)
	}
	if n := counts(t, p, "a").Open; n != 1 {
		t.Fatalf("%d open, want the residual 1", n)
	}
	old.DrainBy = time.Now().Add(-time.Second)
	apply(t, p, routeOf(3, 0, old, end("b", b.address(), 100)))
	if _, err := c.Read(buf); err == nil {
		t.Error("the old connection outlived DrainBy")
	}
	until(t, func() bool { return counts(t, p, "a").Open == 0 })
}

func TestListenerStaysOpenAcrossRouteChanges(t *testing.T) {
	a := serve(t, "a", nil)
	p := run(t, Config{})
	addr := apply(t, p, routeOf(1, time.Minute, end("a", a.address(), 100)))
	for v := range uint64(50) {
		apply(t, p, routeOf(v+2, time.Minute, end("a", a.address(), int(v%100)+1)))
		if got, err := visit(addr, ""); err != nil || got != "a\n" {
			t.Fatalf("after version %d: %q %v", v+2, got, err)
		}
	}
}

func TestApplyRejectsOlderRouteAndIsIdempotent(t *testing.T) {
	p := run(t, Config{})
	apply(t, p, routeOf(5, 0))
	if err := p.Apply(t.Context(), routeOf(4, 0)); !errors.Is(err, forestall.ErrConflict) {
		t.Errorf("version 4 after 5: %v", err)
	}
	if err := p.Apply(t.Context(), routeOf(5, 0)); err != nil {
		t.Errorf("version 5 again: %v", err)
	}
	later := routeOf(1, 0)
	later.Epoch = 2
	if err := p.Apply(t.Context(), later); err != nil {
		t.Errorf("a later epoch: %v", err)
	}
}

func TestRemovedRouteCanBeRecreated(t *testing.T) {
	a := serve(t, "a", nil)
	p := run(t, Config{})
	r := routeOf(7, time.Minute, end("a", a.address(), 100))
	addr := apply(t, p, r)
	for range 2 { // the second call has nothing to remove
		if err := p.Remove(t.Context(), r.Group); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := visit(addr, ""); err == nil || len(p.Status()) != 0 {
		t.Fatalf("still served (%v), status %v", err, p.Status())
	}
	addr = apply(t, p, routeOf(1, time.Minute, end("a", a.address(), 100)))
	if got, err := visit(addr, ""); err != nil || got != "a\n" {
		t.Errorf("recreated route: %q %v", got, err)
	}
}

func TestAddressInUseAffectsOnlyItsRoute(t *testing.T) {
	taken, b := serve(t, "taken", nil), serve(t, "b", nil)
	p := run(t, Config{})
	addr := apply(t, p, routeOf(1, 0, end("b", b.address(), 100)))
	bad := routeOf(1, 0, end("b", b.address(), 100))
	bad.Group, bad.Listen.Address = "other", taken.address()
	if err := p.Apply(t.Context(), bad); !errors.Is(err, syscall.EADDRINUSE) {
		t.Fatalf("got %v", err)
	}
	if bad, good := faultOf(p, "other"), faultOf(p, "shop"); !strings.Contains(bad, "address already in use") || good != "" {
		t.Errorf("other reports %q, shop %q", bad, good)
	}
	if got, err := visit(addr, ""); err != nil || got != "b\n" {
		t.Errorf("the other route: %q %v", got, err)
	}
	taken.Close()
	until(t, func() bool { return faultOf(p, "other") == "" }) // the router retries automatically
}

// faultOf returns the error in the status of group's route.
func faultOf(p *Proxy, group forestall.GroupID) string {
	for _, s := range p.Status() {
		if s.Group == group {
			return s.Error
		}
	}
	return "no such route"
}

// addresses is a fake host on which listen addresses can be marked as in use.
type addresses struct {
	mu    sync.Mutex // guards the fields below
	taken map[string]bool
	tries int
}

func (a *addresses) listen(address string) (net.Listener, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.tries++
	if a.taken[address] {
		return nil, fmt.Errorf("listen tcp %s: %w", address, syscall.EADDRINUSE)
	}
	return bufconn.Listen(1), nil
}

func TestListenErrorIsReportedAndRetriedWithBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := &addresses{taken: map[string]bool{"10.0.0.1:80": true}}
		p := run(t, Config{Listen: host.listen})
		synctest.Wait()
		route := func(version uint64, address string) forestall.Route {
			r := routeOf(version, 0)
			r.Listen.Address = address
			return r
		}
		if err := p.Apply(t.Context(), route(1, "10.0.0.1:80")); !errors.Is(err, syscall.EADDRINUSE) {
			t.Fatalf("got %v", err)
		}
		time.Sleep(time.Minute)
		host.mu.Lock()
		if host.tries < 60/5 || host.tries > 60/5*2+5 {
			t.Errorf("%d tries in a minute", host.tries)
		}
		host.taken["10.0.0.1:80"] = false
		host.mu.Unlock()
		if faultOf(p, "shop") == "" {
			t.Error("the address is in use, but no error is reported")
		}
		time.Sleep(relisten.Max)
		if why := faultOf(p, "shop"); why != "" {
			t.Errorf("free, but %q", why)
		}
		host.mu.Lock()
		host.taken["10.0.0.1:81"] = true
		host.mu.Unlock()
		for version, to := range []string{2: "10.0.0.1:81", 3: "10.0.0.1:80", 4: "10.0.0.1:81", 5: ""} {
			if version < 2 {
				continue
			}
			bad := to == "10.0.0.1:81"
			err := p.Apply(t.Context(), route(uint64(version), to))
			if why := faultOf(p, "shop"); (err != nil) != bad || (why != "") != bad {
				t.Errorf("address %q: %v, status %q", to, err, why)
			}
		}
	})
}

func TestStoredRoutesAreServedAfterRestart(t *testing.T) {
	file := filepath.Join(t.TempDir(), "routes.json")
	b := serve(t, "b", nil)
	first, err := New(Config{File: file, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	want := routeOf(7, time.Minute, end("b", b.address(), 100))
	if err := first.Apply(t.Context(), want); err != nil {
		t.Fatal(err)
	}
	p := run(t, Config{File: file})
	until(t, func() bool { return p.Addresses()["shop"] != "" })
	if got, err := visit(p.Addresses()["shop"], ""); err != nil || got != "b\n" {
		t.Errorf("%q %v", got, err)
	}
	if diff := cmp.Diff(want, p.routes["shop"].spec()); diff != "" {
		t.Error(diff)
	}
}

func TestCorruptRoutesFileDoesNotStopRouter(t *testing.T) {
	for _, bad := range []string{"", "{", `[{"group":"g","listen":{"address":"nowhere"}}]`, "[1]"} {
		file := filepath.Join(t.TempDir(), "routes.json")
		if err := os.WriteFile(file, []byte(bad), 0o600); err != nil {
			t.Fatal(err)
		}
		p := run(t, Config{File: file})
		apply(t, p, routeOf(1, 0))
	}
}

func TestConnectionsAboveLimitAreRefused(t *testing.T) {
	b := serve(t, "b", nil)
	p := run(t, Config{MaxConns: 1})
	addr := apply(t, p, routeOf(1, 0, end("b", b.address(), 100)))
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	buf := make([]byte, 2)
	if _, err := io.ReadFull(c, buf); err != nil {
		t.Fatal(err)
	}
	if got, err := visit(addr, ""); err == nil {
		t.Errorf("the second connection got %q", got)
	}
	c.Close()
	until(t, func() bool { return p.slots.Used() == 0 })
	if got, err := visit(addr, ""); err != nil || got != "b\n" {
		t.Errorf("after the first ended: %q %v", got, err)
	}
}

func TestBackendResetIsCountedAndPropagated(t *testing.T) {
	b := serve(t, "b", func(c *net.TCPConn) {
		io.ReadFull(c, make([]byte, 1))
		c.SetLinger(0) // send a reset, like a killed process with unread data
	})
	p := run(t, Config{})
	addr := apply(t, p, routeOf(1, 0, end("b", b.address(), 100)))
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	io.WriteString(c, "request")
	if got, err := io.ReadAll(c); err == nil {
		t.Errorf("got %q as if whole", got)
	}
	until(t, func() bool { return counts(t, p, "b").Failed == 1 })
}

func TestClientDisconnectIsNotCountedAsEndpointFailure(t *testing.T) {
	took := make(chan struct{})
	b := serve(t, "b", func(c *net.TCPConn) {
		io.ReadFull(c, make([]byte, 7))
		close(took)
		io.Copy(io.Discard, c)
	})
	p := run(t, Config{})
	addr := apply(t, p, routeOf(1, 0, end("b", b.address(), 100)))
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	io.WriteString(c, "request")
	<-took
	reset(c)
	until(t, func() bool { return counts(t, p, "b").Open == 0 })
	if n := counts(t, p, "b").Failed; n != 0 {
		t.Errorf("%d failures counted", n)
	}
}

// BenchmarkShortConnection measures one 100-byte request per connection, directly and through
// the router.
func BenchmarkShortConnection(b *testing.B) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		b.Fatal(err)
	}
	defer l.Close()
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() { io.Copy(c, c); c.Close() }()
		}
	}()
	p, err := New(Config{Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		b.Fatal(err)
	}
	if err := p.Apply(b.Context(), routeOf(1, 0, end("b", l.Addr().String(), 100))); err != nil {
		b.Fatal(err)
	}
	ctx, cancel := context.WithCancel(b.Context())
	done := make(chan error)
	go func() { done <- p.Run(ctx) }()
	for p.Addresses()["shop"] == "" {
		runtime.Gosched()
	}
	text := string(bytes.Repeat([]byte("x"), 100))
	for name, addr := range map[string]string{"direct": l.Addr().String(), "routed": p.Addresses()["shop"]} {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if _, err := visit(addr, text); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
	cancel()
	<-done
}

func TestRoutesFileDetectsFlippedBits(t *testing.T) {
	dir := t.TempDir()
	p, err := New(Config{File: filepath.Join(dir, "routes"), Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	route := forestall.Route{Group: "shop", Version: 3, Endpoints: []forestall.Endpoint{{Resource: "shop-1", Address: "10.0.0.1:8080", Weight: 100}}}
	if err := p.Apply(t.Context(), route); err != nil {
		t.Fatal(err)
	}
	bitrot.Flip(t, dir, func(dir string) (string, error) {
		routes, err := (&Proxy{cfg: Config{File: filepath.Join(dir, "routes")}}).load()
		return fmt.Sprintf("%+v", routes), err
	})
}

func FuzzRoutesFileYieldsOnlyValidRoutes(f *testing.F) {
	f.Add([]byte(`[{"group":"shop","version":3,"endpoints":[{"resource":"shop-1","address":"10.0.0.1:8080","weight":100}]}]`))
	f.Add([]byte(`[{"endpoints":[{"weight":-1}]}]`))
	path := filepath.Join(f.TempDir(), "routes.json")
	f.Fuzz(func(t *testing.T, data []byte) {
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		p, err := New(Config{File: path, Log: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatalf("%q prevents the router from starting: %v", data, err)
		}
		for _, r := range p.Routes() {
			if err := check(r); err != nil {
				t.Errorf("%q: %v", data, err)
			}
		}
	})
}
