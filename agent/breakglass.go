package agent

import (
	"context"
	"log/slog"
	"net"
	"path/filepath"

	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// BreakGlass sends a break-glass request to the local agent, using the node's own
// certificate. It returns forestall.ErrUnavailable if the agent is not running. If
// dial is nil, it uses TCP.
func BreakGlass(ctx context.Context, cfg Config, dial func(context.Context, string) (net.Conn, error), r *forestallpb.BreakGlassRequest) (*forestallpb.BreakGlassResponse, error) {
	keeper, err := tlsx.Load(filepath.Join(cfg.DataDir, "tls"), slog.New(slog.DiscardHandler))
	if err != nil {
		return nil, err
	}
	_, address := cfg.peerAddresses()
	conn, err := conns.Connect(address, keeper.AgentConfig(string(cfg.Node), tlsx.KeyID(keeper.Certificate().Leaf), "h2"), dial)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	answer, err := forestallpb.NewAgentPeerClient(conn).BreakGlass(ctx, r)
	return answer, convert.FromError(err)
}
