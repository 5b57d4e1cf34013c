// Package peers implements both ends of the API between agents, which they use when no server
// responds (docs/adr/0090). Agents grant each other leases and report whether a writer is
// running. The guardian stores and enforces the grants. Routers also use the API to poll the
// replication positions of databases (docs/adr/0317), and servers to read an agent's metrics
// and metric histories (docs/adr/0313).
package peers

import (
	"context"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/agent/guardian"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// Guardian is the part of the guardian's API that serves peer requests.
type Guardian interface {
	Leases(ctx context.Context) (map[forestall.GroupID]guardian.Held, error)
	Promise(ctx context.Context, group forestall.GroupID, epoch uint64, ttl time.Duration, round uint64) error
	Acquit(ctx context.Context, group forestall.GroupID, round uint64) error
}

// Config configures a Client or a Server.
type Config struct {
	// InUse reports whether the route of a group has clients on this node.
	InUse func(forestall.GroupID) bool

	Node       forestall.NodeID
	Cluster    string
	Keeper     *tlsx.Keeper
	Assignment func() *assignment.Assignment
	Guardian   Guardian
	Dial       conns.Dialer
	Log        *slog.Logger
	Metrics    prometheus.Gatherer
	// Latest returns the latest status check of a local database, and its age.
	Latest func(forestall.ResourceID) (forestall.Observed, time.Duration, error)
	// Granted, if not nil, receives the positions that come with requests for peer lease grants.
	Granted *Granted
	// History returns this node's best metric history of a group.
	History func(context.Context, *forestallpb.GetGroupHistoryRequest) (*forestallpb.GetGroupHistoryResponse, error)
	// AbsentAllowLists names the allow lists that the agent's configuration omits.
	AbsentAllowLists []string
	// RecordRelease durably records the release of another node's watchdog session.
	RecordRelease func(node forestall.NodeID, session uint64) error
}

// leaseLeft returns the remaining lease of this node's writer, or 0 if it has none in that epoch.
func (cfg Config) leaseLeft(ctx context.Context, group forestall.GroupID, epoch uint64) (time.Duration, error) {
	held, err := cfg.Guardian.Leases(ctx)
	if h := held[group]; err == nil && h.Epoch == epoch {
		return h.Left, nil
	}
	return 0, err
}
