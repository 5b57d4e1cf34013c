package postgres

import (
	"context"
	"errors"
	"time"

	"github.com/forestall/forestall/drivers"
)

// hungAfter is how long a standby may ignore every connection before a rejoin or a restart kills it.
const hungAfter = 10 * time.Second

// killHungStandby stops a standby that does not respond at all, so that it can be started
// again; synchronous commits may be waiting for it. A server that is still in recovery
// responds with an error, so it does not count as hung.
func (d *Driver) killHungStandby(ctx context.Context, ref drivers.Ref, p resourceDir, r *record) error {
	if r.Writer || r.Source == "" {
		return nil
	}
	for began := time.Now(); time.Since(began) < hungAfter; {
		if _, err := queryStatus(ctx, ref, p, r.Port); !errors.Is(err, context.DeadlineExceeded) || ctx.Err() != nil {
			return ctx.Err()
		}
	}
	ref.Report(5, "the server has not responded for "+hungAfter.String()+"; restarting it")
	return d.stop(ctx, p, 0)
}
