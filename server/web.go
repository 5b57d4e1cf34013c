package server

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall/internal/net/netlimit"
)

// maxWebConnections bounds the web listener. Further connections are closed.
const maxWebConnections = 1024

// serveWeb runs the web listener until ctx ends.
func (s *Server) serveWeb(ctx context.Context, handler http.Handler) error {
	config, err := s.cfg.Web.tlsConfig(s.log)
	if err != nil {
		return err
	}
	l, err := net.Listen("tcp", s.cfg.Web.Listen)
	if err != nil {
		return fmt.Errorf("web.listen: %w", err)
	}
	if l = netlimit.Listener(l, maxWebConnections, nil); config != nil {
		l = tls.NewListener(l, config)
	}
	srv := &http.Server{
		Handler: netlimit.NewRate(netlimit.PerSecond).Handler(handler), TLSConfig: config, MaxHeaderBytes: 16 << 10, ReadTimeout: 30 * time.Second, IdleTimeout: time.Minute,
		ErrorLog: slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
	}
	defer context.AfterFunc(ctx, func() { _ = srv.Close() })()
	if err := srv.Serve(l); !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("web.listen: %w", err)
	}
	return nil
}

// tlsConfig returns the web listener's TLS configuration, or nil for plain HTTP. The
// certificate and key files are read at each handshake. While they are unreadable or only half
// renewed, the last valid pair stays in use.
func (w WebConfig) tlsConfig(log *slog.Logger) (*tls.Config, error) {
	if w.CertFile == "" {
		return nil, nil
	}
	var current atomic.Pointer[tls.Certificate]
	load := func() error {
		pair, err := tls.LoadX509KeyPair(w.CertFile, w.KeyFile)
		if err != nil {
			return fmt.Errorf("web.cert_file and web.key_file: %w", err)
		}
		current.Store(&pair)
		return nil
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{"h2", "http/1.1"},
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			if err := load(); err != nil {
				log.Warn("keeping the previous web certificate", "err", err)
			}
			return current.Load(), nil
		},
	}, load()
}
