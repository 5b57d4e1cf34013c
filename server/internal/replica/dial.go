package replica

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"
)

// maxDials limits the leader's concurrent TCP checks.
const maxDials = 64

// dialResources checks whether active resources accept TCP connections from the leader, until
// ctx is done. It sends no data. A server never runs a group's probes, because they can
// name programs and secret files.
func (rep *Replica) dialResources(ctx context.Context) error {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		var checks errgroup.Group
		checks.SetLimit(maxDials)
		for id, address := range rep.Evidence.Dials(time.Now().UTC()) {
			checks.Go(func() error {
				ctx, cancel := context.WithTimeout(ctx, time.Second)
				defer cancel()
				conn, err := rep.Peers.Dial(ctx, "tcp", address)
				rep.Evidence.Dialed(id, err == nil, time.Now().UTC())
				if err != nil {
					return nil
				}
				return conn.Close()
			})
		}
		if err := checks.Wait(); err != nil {
			rep.Log.Debug("failed to close the connection of a TCP check", "err", err)
		}
	}
}
