package agent

import (
	"context"
	"net"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/internal/conns"
)

// gossipAddress returns where this agent gossips, or "".
func (a *Agent) gossipAddress() string {
	if a.gossip == nil {
		return ""
	}
	return a.gossip.Address()
}

// staysAtOldAddress reports whether a running resource has not followed a change of the node's
// address. Drivers derive a resource's address from the node's, but a process that was started
// before the change may listen only on the old one.
func (w *watcher) staysAtOldAddress(ctx context.Context, r forestall.Resource, seen forestall.Observed) bool {
	was, _, _ := net.SplitHostPort(r.Address)
	now, _, _ := net.SplitHostPort(seen.Address)
	if was == "" || was == now || now != w.a.cfg.Address || seen.Running != "yes" || r.Phase != forestall.Steady {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	conn, err := conns.Dialer(w.a.parts.Dial).Connect(ctx, seen.Address)
	if err == nil {
		_ = conn.Close() // nothing was sent
	}
	return err != nil
}
