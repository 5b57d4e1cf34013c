package agent

import (
	"context"
	"log/slog"

	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/agent/internal/identity"
	"github.com/forestall/forestall/api/forestall"
)

// Enroll joins the cluster with cfg's token, without starting the agent. For a node that
// has already joined, it only checks that the token is for the same cluster. It returns
// the node's environment.
func Enroll(ctx context.Context, cfg Config, log *slog.Logger) (forestall.EnvironmentID, error) {
	return identity.Enroll(ctx, cfg.DataDir, cfg.identity(nil, log))
}

func (c Config) identity(dial conns.Dialer, log *slog.Logger) identity.Config {
	return identity.Config{
		Node: c.Node, Environment: c.Environment, Address: c.Address, Slots: c.Slots, Servers: c.Servers, Token: c.token, Dial: dial, Log: log,
	}
}

// CheckDataDir returns an error if the data directory belongs to another node. It changes nothing.
func (c Config) CheckDataDir() error { return identity.CheckName(c.DataDir, c.Node) }
