// Package health reports the agent's own health to the local host: /healthz and /metrics over
// HTTP, and readiness and watchdog notifications to systemd.
package health

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/internal/net/netlimit"
)

// fresh is how old the newest sample may be while the agent counts as well.
const fresh = 5 * time.Second

// Settings holds the values that a configuration reload can change.
type Settings struct {
	Address  string
	LogLevel string
}

// Server reports the agent's health, which is good while samples are being taken.
type Server struct {
	Node    forestall.NodeID
	Address string // the initial address for HTTP; empty for none
	Metrics prometheus.Gatherer
	Log     *slog.Logger
	Level   *slog.LevelVar // nil means a fixed log level

	// LastSample returns the time of the latest sample, or the zero time.
	LastSample func() time.Time
	// Revision returns the revision of the assignment in effect.
	Revision func() uint64
	// NextSettings waits for a configuration reload. It returns ctx.Err() when ctx ends.
	NextSettings func(ctx context.Context) (Settings, error)
}

// Serve serves /healthz and /metrics on the configured loopback address,
// and on another when that changes. At first an address that cannot be used is
// an error; later the agent goes on without.
func (s *Server) Serve(ctx context.Context) error {
	address := s.Address
	l, err := listen(address)
	if err != nil {
		return err
	}
	for {
		next, err := s.serveOn(ctx, l, address)
		if err != nil {
			return err
		}
		address = next
		if l, err = listen(address); err != nil {
			s.Log.Error("metrics are not served", "peer", address, "err", err)
		}
	}
}

func listen(address string) (net.Listener, error) {
	if address == "" {
		return nil, nil
	}
	l, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("metrics: %w", err)
	}
	return l, nil
}

// serveOn serves on l (nil: nowhere) until ctx ends or another address than this
// one is wanted.
func (s *Server) serveOn(ctx context.Context, l net.Listener, address string) (next string, err error) {
	if l != nil {
		s.Log.Info("metrics are served", "peer", l.Addr().String())
		server := netlimit.Server(s.handler())
		served := make(chan error, 1)
		go func() { served <- server.Serve(netlimit.Listener(l, 64, nil)) }()
		defer func() {
			if err := errors.Join(server.Close(), <-served); !errors.Is(err, http.ErrServerClosed) {
				s.Log.Warn("metrics server failed", "err", err)
			}
		}()
	}
	for {
		settings, err := s.NextSettings(ctx)
		if err != nil {
			return "", err
		}
		if s.Level != nil {
			if err := s.Level.UnmarshalText([]byte(settings.LogLevel)); err != nil {
				s.Log.Warn("log level not changed", "err", err)
			}
		}
		s.Log.Info("metrics address and log level reloaded; other configuration changes require a restart")
		if settings.Address != address {
			return settings.Address, nil
		}
	}
}

func (s *Server) handler() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(s.Metrics, promhttp.HandlerOpts{MaxRequestsInFlight: 4}))
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) {
		age, ok := s.age(time.Now())
		if !ok {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		w.Header().Set("Content-Type", "application/json")
		json.NewEncoder(w).Encode(map[string]any{ //nolint:errcheck // the caller went away
			"node": s.Node, "well": ok, "last_sample": age.String(), "assignment": s.Revision(),
		})
	})
	return mux
}

// age is how old the newest sample is, and whether that is well.
func (s *Server) age(now time.Time) (time.Duration, bool) {
	last := s.LastSample()
	if last.IsZero() {
		return 0, false
	}
	age := now.Sub(last)
	return age, age < fresh
}

// NotifySystemd tells systemd that the agent is up, and then, while samples are taken,
// that it is alive (man 3 sd_notify). Without systemd it does nothing.
func (s *Server) NotifySystemd(ctx context.Context) error {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return nil
	}
	conn, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		s.Log.Warn("cannot connect to the systemd notification socket", "err", err)
		return nil
	}
	defer conn.Close() //nolint:errcheck // a datagram socket holds nothing back
	say := func(what string) {
		if _, err := conn.Write([]byte(what)); err != nil {
			s.Log.Warn("cannot notify systemd", "reason", what, "err", err)
		}
	}
	say("READY=1")
	every := time.Hour
	if usec, err := strconv.ParseInt(os.Getenv("WATCHDOG_USEC"), 10, 64); err == nil && usec > 0 {
		every = time.Duration(usec) * time.Microsecond / 2
	}
	ticks := time.NewTicker(every)
	defer ticks.Stop()
	for {
		select {
		case <-ctx.Done():
			say("STOPPING=1")
			return ctx.Err()
		case now := <-ticks.C:
			if _, well := s.age(now); well {
				say("WATCHDOG=1")
			}
		}
	}
}
