package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/forestall/forestall/internal/net/netlimit"
)

// fresh is how old the newest sample may be while the agent counts as well.
const fresh = 5 * time.Second

// serveStatus serves /healthz and /metrics on the configured loopback address,
// and on another when that changes. At first an address that cannot be used is
// an error; later the agent goes on without.
func (a *Agent) serveStatus(ctx context.Context) error {
	address := a.cfg.Metrics
	l, err := listen(address)
	if err != nil {
		return err
	}
	for {
		next, err := a.serveOn(ctx, l, address)
		if err != nil {
			return err
		}
		address = next
		if l, err = listen(address); err != nil {
			a.log.Error("metrics are not served", "peer", address, "err", err)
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
func (a *Agent) serveOn(ctx context.Context, l net.Listener, address string) (next string, err error) {
	if l != nil {
		a.log.Info("metrics are served", "peer", l.Addr().String())
		server := netlimit.Server(a.status())
		served := make(chan error, 1)
		go func() { served <- server.Serve(netlimit.Listener(l, 64, nil)) }()
		defer func() {
			if err := errors.Join(server.Close(), <-served); !errors.Is(err, http.ErrServerClosed) {
				a.log.Warn("metrics server failed", "err", err)
			}
		}()
	}
	for {
		select {
		case <-ctx.Done():
			return "", ctx.Err()
		case cfg := <-a.parts.Reload:
			if a.parts.Level != nil {
				if err := a.parts.Level.UnmarshalText([]byte(cfg.LogLevel)); err != nil {
					a.log.Warn("log level not changed", "err", err)
				}
			}
			a.log.Info("metrics address and log level reloaded; other configuration changes require a restart")
			if cfg.Metrics != address {
				return cfg.Metrics, nil
			}
		}
	}
}

func (a *Agent) status() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(a.parts.Metrics, promhttp.HandlerOpts{MaxRequestsInFlight: 4}))
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) {
		age, ok := a.age(time.Now())
		if !ok {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		w.Header().Set("Content-Type", "application/json")
		json.NewEncoder(w).Encode(map[string]any{ //nolint:errcheck // the caller went away
			"node": a.cfg.Node, "well": ok, "last_sample": age.String(), "assignment": a.assignments.Current().Revision,
		})
	})
	return mux
}

// age is how old the newest sample is, and whether that is well.
func (a *Agent) age(now time.Time) (time.Duration, bool) {
	last := a.sampled.Load()
	if last == 0 {
		return 0, false
	}
	age := now.Sub(time.Unix(0, last))
	return age, age < fresh
}

// notify tells systemd that the agent is up, and then, while samples are taken,
// that it is alive (man 3 sd_notify). Without systemd it does nothing.
func (a *Agent) notify(ctx context.Context) error {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return nil
	}
	conn, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		a.log.Warn("cannot connect to the systemd notification socket", "err", err)
		return nil
	}
	defer conn.Close() //nolint:errcheck // a datagram socket holds nothing back
	say := func(what string) {
		if _, err := conn.Write([]byte(what)); err != nil {
			a.log.Warn("cannot notify systemd", "reason", what, "err", err)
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
			if _, well := a.age(now); well {
				say("WATCHDOG=1")
			}
		}
	}
}
