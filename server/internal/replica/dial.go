package replica

import (
	"context"
	"sync/atomic"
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
				count := rep.Evidence.Connections(id, time.Now().UTC())
				connected, err := rep.connect(ctx, address, count)
				rep.Evidence.DialedSome(id, connected, count, time.Now().UTC())
				return err
			})
		}
		if err := checks.Wait(); err != nil {
			rep.Log.Debug("failed to close the connection of a TCP check", "err", err)
		}
	}
}

// connect opens count connections at once, and returns how many succeeded. Its error is from closing one.
func (rep *Replica) connect(ctx context.Context, address string, count int) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	var (
		dials     errgroup.Group
		connected atomic.Int32
	)
	for range count {
		dials.Go(func() error {
			conn, err := rep.Peers.Dial(ctx, "tcp", address)
			if err != nil {
				return nil
			}
			connected.Add(1)
			return conn.Close()
		})
	}
	err := dials.Wait()
	return int(connected.Load()), err
}
