package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"runtime"
	"runtime/pprof"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/forestall/forestall/internal/net/netlimit"
)

// serveMetrics serves /metrics without a certificate, on loopback only.
func (s *Server) serveMetrics(ctx context.Context) error {
	host, _, err := net.SplitHostPort(s.cfg.Metrics)
	if err != nil || host != "localhost" && !net.ParseIP(host).IsLoopback() {
		return fmt.Errorf("metrics: %s: use a loopback address, because this endpoint has no authentication", s.cfg.Metrics)
	}
	l, err := net.Listen("tcp", s.cfg.Metrics)
	if err != nil {
		return err
	}
	srv := netlimit.Server(withProfiles(s.monitoring.NoteScrapes(promhttp.HandlerFor(s.registry, promhttp.HandlerOpts{MaxRequestsInFlight: 4}))))
	stop := context.AfterFunc(ctx, func() { _ = srv.Close() })
	defer stop()
	if err := srv.Serve(netlimit.Listener(l, 64, nil)); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// withProfiles adds the CPU and heap profiles for `go tool pprof` to the loopback metrics
// listener. It avoids net/http/pprof, which also exposes the command line.
func withProfiles(metrics http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/", metrics)
	mux.HandleFunc("GET /debug/pprof/heap", func(w http.ResponseWriter, r *http.Request) {
		if r.FormValue("gc") == "1" {
			runtime.GC()
		}
		_ = pprof.WriteHeapProfile(w) // fails only if the client has disconnected
	})
	mux.HandleFunc("GET /debug/pprof/profile", func(w http.ResponseWriter, r *http.Request) {
		seconds, err := strconv.Atoi(r.FormValue("seconds"))
		if err != nil || seconds < 1 || seconds > 25 {
			http.Error(w, "seconds: use 1 to 25", http.StatusBadRequest)
			return
		}
		if err := pprof.StartCPUProfile(w); err != nil {
			http.Error(w, err.Error(), http.StatusConflict)
			return
		}
		defer pprof.StopCPUProfile()
		select {
		case <-r.Context().Done():
		case <-time.After(time.Duration(seconds) * time.Second):
		}
	})
	return mux
}
