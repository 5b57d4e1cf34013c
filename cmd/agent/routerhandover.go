package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/forestall/forestall/agent"
	"github.com/forestall/forestall/cmd/agent/internal/standin"
	"github.com/forestall/forestall/internal/logqueue"
	"github.com/forestall/forestall/internal/net/tlsx"
	"github.com/forestall/forestall/routing/proxy"
)

// routerConfig returns the settings that all routers of a node share.
func routerConfig(cfg agent.Config, log *slog.Logger) proxy.Config {
	issued := tlsx.WorkloadIn(cfg.DataDir)
	return proxy.Config{
		Node: cfg.Node, CertFile: issued.PairFile(), CAFile: issued.CAFile(), Addresses: cfg.Addresses(), PermitFile: cfg.PermitFile,
		AccessLog: cfg.AccessLog, AddressFile: filepath.Join(cfg.DataDir, "addresses.json"), CurrentPassword: cfg.CurrentPassword, Log: log,
	}
}

// withHandover returns a context that outlasts ctx until a stand-in has the router's listeners, and the open
// requests have finished. The whole agent runs until then. router is empty if no agent is expected to follow.
func withHandover(ctx context.Context, cfg agent.Config, router *atomic.Pointer[standin.Router], log *slog.Logger) context.Context {
	if cfg.RestartGrace == 0 || os.Getpid() == 1 { // a container ends with its first process
		return ctx
	}
	running, stop := context.WithCancel(context.WithoutCancel(ctx))
	context.AfterFunc(ctx, func() {
		defer stop()
		r := router.Load()
		if r == nil {
			return
		}
		within := standin.FinishWithin
		if cfg.RouterGrace > 0 { // the requests have had their time
			within = time.Second
		}
		limit, cancel := context.WithTimeout(running, within)
		defer cancel()
		defer time.AfterFunc(3*time.Second, func() { log.Info("waiting for open requests before stopping", "limit", within.String()) }).Stop()
		switch left, err := r.HandOver(limit, []string{"/proc/self/exe", "router-stand-in", filepath.Join(cfg.DataDir, "guardian")}, cfg); {
		case err != nil:
			log.Error("cannot hand over the router's listeners; clients are refused until the agent is back", "err", err)
		case left > 0:
			log.Warn("some requests have not finished in time; closing them", "requests", left)
		}
	})
	return running
}

// runStandIn is the process that a stopping agent starts to keep its listeners open.
// Its argument only identifies the node in process listings.
func runStandIn(ctx context.Context, _ []string) error {
	signal.Ignore(syscall.SIGPIPE, syscall.SIGHUP)                    // it shares the agent's log, whose reader may exit
	_ = os.WriteFile("/proc/self/comm", []byte("forestall-route"), 0) // only for process listings
	var cfg agent.Config
	in := json.NewDecoder(os.Stdin)
	if err := in.Decode(&cfg); err != nil {
		return fmt.Errorf("read the agent's configuration: %w", err)
	}
	log, flush := logqueue.New(slog.New(slog.NewTextHandler(os.Stderr, nil)))
	defer flush()
	if err := confine(&cfg); err != nil {
		return err
	}
	router := routerConfig(cfg, log.With("process", "forestall-route"))
	return standin.Run(ctx, in, standin.Config{Router: router, Dir: controlDir(cfg.DataDir), Lock: filepath.Join(cfg.DataDir, "lock")})
}
