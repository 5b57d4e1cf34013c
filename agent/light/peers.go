package light

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/agent/internal/peers"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// peerConfig configures a peer API that supports only leases.
func (n *node) peerConfig(cluster string, keeper *tlsx.Keeper, log *slog.Logger) peers.Config {
	return peers.Config{
		Node: n.cfg.Node, Cluster: cluster, Keeper: keeper, Assignment: n.current.Load, Guardian: n.guard, Dial: n.cfg.Dial, Log: log, Metrics: prometheus.Gatherers{},
		InUse: func(forestall.GroupID) bool { return false },
		Latest: func(forestall.ResourceID) (forestall.Observed, time.Duration, error) {
			return forestall.Observed{}, 0, errors.ErrUnsupported
		},
		History: func(context.Context, *forestallpb.GetGroupHistoryRequest) (*forestallpb.GetGroupHistoryResponse, error) {
			return nil, errors.ErrUnsupported
		},
		RecordRelease: func(forestall.NodeID, uint64) error { return errors.ErrUnsupported },
	}
}

func (n *node) servePeers(ctx context.Context, cfg peers.Config) error {
	l, err := net.Listen("tcp", n.cfg.Peer)
	if err != nil {
		return err
	}
	return peers.NewServer(cfg, nil).Serve(ctx, l)
}

// assumeValid replaces a router's epoch check with the writer's agent, which costs the servers nothing.
func assumeValid(context.Context, forestall.GroupID, uint64) (lease.Answer, error) {
	return lease.Answer{Granted: true, TTL: 10 * time.Second}, nil
}
