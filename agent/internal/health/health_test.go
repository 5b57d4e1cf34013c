package health

import (
	"bufio"
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/net/netlimit"
)

// newServer returns a Server, and the source of its LastSample in Unix nanoseconds.
func newServer() (*Server, *atomic.Int64) {
	sampled := new(atomic.Int64)
	return &Server{
		Log: slog.New(slog.DiscardHandler), Metrics: prometheus.NewRegistry(), Level: &slog.LevelVar{},
		Revision: func() uint64 { return 7 },
		LastSample: func() time.Time {
			if n := sampled.Load(); n != 0 {
				return time.Unix(0, n)
			}
			return time.Time{}
		},
	}, sampled
}

func TestHealthzRequiresRecentSample(t *testing.T) {
	s, sampled := newServer()
	for _, c := range []struct {
		sampled time.Time
		status  int
	}{
		{time.Time{}, http.StatusServiceUnavailable},
		{time.Now().Add(-maxSampleAge - time.Second), http.StatusServiceUnavailable},
		{time.Now(), http.StatusOK},
	} {
		sampled.Store(0)
		if !c.sampled.IsZero() {
			sampled.Store(c.sampled.UnixNano())
		}
		w := httptest.NewRecorder()
		s.handler().ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/healthz", nil))
		if w.Code != c.status || !strings.Contains(w.Body.String(), `"assignment":7`) {
			t.Errorf("sampled %v: %d %s", c.sampled, w.Code, w.Body)
		}
	}
}

func TestReloadChangesMetricsAddressAndLogLevel(t *testing.T) {
	s, _ := newServer()
	reload := make(chan Settings)
	s.NextSettings = func(ctx context.Context) (Settings, error) {
		select {
		case <-ctx.Done():
			return Settings{}, ctx.Err()
		case next := <-reload:
			return next, nil
		}
	}
	first, second := freeAddress(t), freeAddress(t)
	s.Address = first
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Serve(ctx) }()
	reload <- Settings{Address: first, LogLevel: "debug"}
	get(t, first)
	if s.Level.Level() != slog.LevelDebug {
		t.Errorf("level %v", s.Level)
	}
	reload <- Settings{Address: second, LogLevel: "info"}
	reload <- Settings{Address: second, LogLevel: "nonsense"} // received only after the address has changed
	get(t, second)
	if _, err := http.Get("http://" + first + "/metrics"); err == nil {
		t.Error("the old address still answers")
	}
	reload <- Settings{Address: "256.0.0.1:1", LogLevel: "info"}
	reload <- Settings{Address: first, LogLevel: "info"} // the unusable address above must not stop the server
	reload <- Settings{Address: first, LogLevel: "info"}
	get(t, first)
	cancel()
	if err := <-done; err != context.Canceled {
		t.Error(err)
	}
}

func TestServeFailsIfInitialAddressIsInUse(t *testing.T) {
	s, _ := newServer()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	s.Address = l.Addr().String()
	if err := s.Serve(t.Context()); err == nil || !strings.Contains(err.Error(), "metrics: ") {
		t.Errorf("got %v", err)
	}
}

func freeAddress(t *testing.T) string {
	addresses, err := local.Ports(1)
	if err != nil {
		t.Fatal(err)
	}
	return addresses[0]
}

func get(t *testing.T, address string) {
	t.Helper()
	resp, err := http.Get("http://" + address + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if _, err := io.Copy(io.Discard, resp.Body); err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("%s, %v", resp.Status, err)
	}
}

func TestSystemdReceivesReadyWatchdogAndStopping(t *testing.T) {
	path := filepath.Join(t.TempDir(), "notify")
	l, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	t.Setenv("NOTIFY_SOCKET", path)
	t.Setenv("WATCHDOG_USEC", "20000")
	s, sampled := newServer()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.NotifySystemd(ctx) }()
	next := func() string {
		b := make([]byte, 64)
		n, err := l.Read(b)
		if err != nil {
			t.Fatal(err)
		}
		return string(b[:n])
	}
	if got := next(); got != "READY=1" {
		t.Errorf("first %q", got)
	}
	sampled.Store(time.Now().UnixNano())
	if got := next(); got != "WATCHDOG=1" {
		t.Errorf("then %q", got)
	}
	cancel()
	<-done
	got := next()
	for got == "WATCHDOG=1" {
		got = next()
	}
	if got != "STOPPING=1" {
		t.Errorf("last %q", got)
	}
}

func FuzzMetricsRequests(f *testing.F) {
	f.Add("GET /metrics HTTP/1.1\r\nAccept: application/openmetrics-text;version=;q=x\r\nAccept-Encoding: gzip;q=9\r\n\r\n")
	f.Add("POST /healthz/../%00 HTTP/1.0\r\n\r\n")
	s, sampled := newServer()
	f.Fuzz(func(t *testing.T, text string) {
		r, err := http.ReadRequest(bufio.NewReader(strings.NewReader(text)))
		if err != nil {
			return
		}
		sampled.Store(time.Now().Add(time.Hour).UnixNano())
		w := httptest.NewRecorder()
		if netlimit.Server(s.handler()).Handler.ServeHTTP(w, r); w.Code >= 500 {
			t.Errorf("status %d: %s", w.Code, w.Body)
		}
	})
}
