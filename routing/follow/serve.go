package follow

import (
	"context"
	"log/slog"
	"sync"
	"time"
)

// Service runs a server that publishes routes on its own address. If it fails, for
// example because the address is in use, it is retried every second and the error
// appears in the routes' status.
type Service struct {
	Name string // such as DNS
	// Serve runs the server until ctx is done or it fails. It calls up once it is
	// listening.
	Serve func(ctx context.Context, up func()) error
	Log   *slog.Logger

	mu    sync.Mutex // guards fault
	fault error
}

// Run serves until ctx ends.
func (s *Service) Run(ctx context.Context) error {
	again := time.NewTicker(checkInterval)
	defer again.Stop()
	for {
		err := s.Serve(ctx, func() { s.setFault(nil) })
		if ctx.Err() != nil {
			return nil
		}
		s.setFault(err)
		select {
		case <-ctx.Done():
			return nil
		case <-again.C:
		}
	}
}

func (s *Service) setFault(fault error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case fault != nil && s.fault == nil:
		s.Log.Warn(s.Name+" server is not running", "err", fault)
	case fault == nil:
		s.Log.Info(s.Name + " server is running")
	}
	s.fault = fault
}

// Fault returns the reason why the server is not running, or nil.
func (s *Service) Fault() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.fault
}
