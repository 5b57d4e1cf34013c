package agent

import (
	"context"
	"errors"
	"log/slog"
	"os"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/internal/datadir"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// Enroll joins the cluster with cfg's token, without starting the agent. For a node that
// has already joined, it only checks that the token is for the same cluster. It returns
// the node's environment.
func Enroll(ctx context.Context, cfg Config, log *slog.Logger) (_ forestall.EnvironmentID, err error) {
	h := home{datadir.At(cfg.DataDir)}
	joining := !tlsx.HasIdentity(h.Path("tls"))
	if joining { // otherwise a running agent may hold the lock
		if h, err = openHome(cfg.DataDir); err != nil {
			return "", err
		}
		defer func() { err = errors.Join(err, h.Close()) }()
	}
	n, err := h.identify(cfg)
	if err != nil {
		return "", err
	}
	isNew := n.Cluster == ""
	_, err = h.trust(ctx, cfg, &n, nil, log)
	if err != nil && joining && (!retryable(err) || tlsx.HasIdentity(h.Path("tls"))) {
		// The name or the token's role was wrong. Leave nothing that blocks another attempt.
		if err = errors.Join(err, os.RemoveAll(h.Path("tls"))); isNew {
			err = errors.Join(err, os.Remove(h.Path("node.json")))
		}
	}
	return n.Environment, err
}
