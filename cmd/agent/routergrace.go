package main

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/forestall/forestall/routing/proxy"
)

// withRouterGrace returns a context that outlasts ctx until the router's clients have finished,
// by at most grace. The whole agent runs until then, so it still renews leases and checks epochs.
// router is empty until the agent has created it.
func withRouterGrace(ctx context.Context, grace time.Duration, router *atomic.Pointer[proxy.Proxy], log *slog.Logger) context.Context {
	if grace == 0 {
		return ctx
	}
	running, stop := context.WithCancel(context.WithoutCancel(ctx))
	context.AfterFunc(ctx, func() {
		defer stop()
		p := router.Load()
		if p == nil {
			return
		}
		log.Info("waiting for the router's clients before stopping", "router_grace", grace.String())
		limit, cancel := context.WithTimeout(running, grace)
		defer cancel()
		if left := p.Quiesce(limit); left > 0 {
			log.Warn("router_grace has expired; closing the remaining connections", "connections", left)
		}
	})
	return running
}
