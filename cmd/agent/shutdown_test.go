package main

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/agent"
	"github.com/forestall/forestall/internal/host/local"
)

func TestShutdownCommand(t *testing.T) {
	dir := filepath.Join(t.TempDir(), strings.Repeat("long", 30))
	if err := shutDown(t.Context(), []string{"-data-dir", dir}, io.Discard); !errors.Is(err, errNoAgent) {
		t.Errorf("without an agent: %v", err)
	}
	if _, usage := errors.AsType[usageError](shutDown(t.Context(), []string{"-data-dir", dir, "-timeout", "0s"}, io.Discard)); !usage {
		t.Error("a timeout of 0s was accepted")
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() {
		done <- acceptShutdowns(ctx, dir, func(req agent.Shutdown) error {
			if req.Progress("within " + req.Timeout.String()); req.Timeout == time.Minute {
				return errors.New("stop db-1: timed out")
			}
			return nil
		}, slog.New(slog.DiscardHandler))
	}()
	var out strings.Builder
	err := local.Until(t.Context(), time.Minute, "the socket", func(ctx context.Context) (bool, error) {
		err := shutDown(ctx, []string{"-data-dir", dir}, &out)
		return err == nil, err
	})
	if err != nil || !strings.HasPrefix(out.String(), "within 1m20s\nthe host is ready") {
		t.Errorf("got %q, %v", out.String(), err)
	}
	if err := shutDown(t.Context(), []string{"-data-dir", dir, "-timeout", "1m"}, io.Discard); err == nil || err.Error() != "stop db-1: timed out" {
		t.Errorf("the agent's error was returned as %v", err)
	}
	if cancel(); <-done != nil {
		t.Error("the listener failed")
	}
}
