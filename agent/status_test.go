package agent

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/internal/host/local"
)

func bare() *Agent {
	a := &Agent{log: slog.New(slog.DiscardHandler), parts: Parts{Metrics: prometheus.NewRegistry(), Level: &slog.LevelVar{}}}
	a.assignments = storeOf(&assignment.Assignment{Revision: 7})
	return a
}

func TestHealthIsThatSamplesAreTaken(t *testing.T) {
	a := bare()
	for _, c := range []struct {
		sampled time.Time
		status  int
	}{
		{time.Time{}, http.StatusServiceUnavailable},
		{time.Now().Add(-fresh - time.Second), http.StatusServiceUnavailable},
		{time.Now(), http.StatusOK},
	} {
		a.sampled.Store(0)
		if !c.sampled.IsZero() {
			a.sampled.Store(c.sampled.UnixNano())
		}
		w := httptest.NewRecorder()
		a.status().ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/healthz", nil))
		if w.Code != c.status || !strings.Contains(w.Body.String(), `"assignment":7`) {
			t.Errorf("sampled %v: %d %s", c.sampled, w.Code, w.Body)
		}
	}
}

func TestReadingTheConfigurationAgainMovesMetricsAndLogLevel(t *testing.T) {
	a := bare()
	reload := make(chan Config)
	a.parts.Reload = reload
	first, second := freeAddress(t), freeAddress(t)
	a.cfg.Metrics = first
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- a.serveStatus(ctx) }()
	reload <- Config{Metrics: first, LogLevel: "debug"}
	get(t, first)
	if a.parts.Level.Level() != slog.LevelDebug {
		t.Errorf("level %v", a.parts.Level)
	}
	reload <- Config{Metrics: second, LogLevel: "info"}
	reload <- Config{Metrics: second, LogLevel: "nonsense"} // received only once the move is made
	get(t, second)
	if _, err := http.Get("http://" + first + "/metrics"); err == nil {
		t.Error("the old address still answers")
	}
	reload <- Config{Metrics: "256.0.0.1:1", LogLevel: "info"}
	reload <- Config{Metrics: first, LogLevel: "info"} // one that cannot be used does not end the agent
	reload <- Config{Metrics: first, LogLevel: "info"}
	get(t, first)
	cancel()
	if err := <-done; err != context.Canceled {
		t.Error(err)
	}
}

func TestAnAddressThatCannotBeUsedIsAnErrorAtTheStart(t *testing.T) {
	a := bare()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	a.cfg.Metrics = l.Addr().String()
	if err := a.serveStatus(t.Context()); err == nil || !strings.Contains(err.Error(), "metrics: ") {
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

func TestSystemdIsToldOfStartLifeAndEnd(t *testing.T) {
	path := filepath.Join(t.TempDir(), "notify")
	l, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: path, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	t.Setenv("NOTIFY_SOCKET", path)
	t.Setenv("WATCHDOG_USEC", "20000")
	a := bare()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- a.notify(ctx) }()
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
	a.sampled.Store(time.Now().UnixNano())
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
