package agent

import (
	"context"
	"time"

	"github.com/forestall/forestall/agent/internal/shutdown"
)

// Shutdown asks the agent to prepare its host for a shutdown. The agent reports it to the
// leader, waits while the leader moves the active resources away, and then stops the rest.
// It keeps routing, but takes no more work until it is restarted.
type Shutdown struct {
	// Timeout bounds the whole request. The moves get two thirds of it.
	Timeout time.Duration
	// Progress receives messages for the operator. It must be safe for concurrent use.
	Progress func(message string)
}

// serveShutdown accepts host shutdown requests through Parts.Shutdowns. If that fails, it logs
// the error and the agent keeps running.
func (a *Agent) serveShutdown(ctx context.Context) {
	if a.parts.Shutdowns == nil {
		return
	}
	h := shutdown.Handler{
		State: a.shutdown, Node: a.cfg.Node, Assignment: a.assignments.Current, Drivers: a.parts.Drivers, Runner: a.runner,
		Epochs: a.epochs, Log: a.log, Monitor: a.monitor, ReportNow: a.outbox.Wake,
	}
	err := a.parts.Shutdowns(ctx, func(req Shutdown) error { return h.Handle(ctx, req.Timeout, req.Progress) })
	if err != nil {
		a.log.Error("cannot accept shutdown requests; a reboot of this host will be handled as a crash", "err", err)
	}
}
