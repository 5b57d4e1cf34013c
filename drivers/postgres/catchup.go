package postgres

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/db/pglogin"
)

// emptyCommitEvery is how often, in status checks, awaitCatchUp commits an empty transaction
// on an idle source to advance the standby's received position.
const emptyCommitEvery = 5

// errWALRemoved means that the source removed WAL that the standby needs, after the standby
// was configured to replicate from it. This can happen because a new primary runs its first
// checkpoint before the other standbys have slots on it.
var errWALRemoved = errors.New("the source no longer has the WAL that the standby needs")

// walRemoved reports whether the oldest WAL segment of ref.Source is newer than the one that
// the standby needs next. It returns false if that cannot be determined.
func walRemoved(ctx context.Context, ref drivers.Ref, s serverStatus) bool {
	if ref.Source == "" {
		return false
	}
	c, err := connectRemote(ctx, ref, ref.Source, false)
	if err != nil {
		return false
	}
	defer pglogin.Close(c)
	var size uint64
	var oldest string
	err = c.QueryRow(ctx, "SELECT pg_size_bytes(current_setting('wal_segment_size')), min(segment) FROM "+wholeSegments).Scan(&size, &oldest)
	return err == nil && oldest > segment(max(s.data.Received.Offset, s.data.Replayed.Offset)+1, size)
}

// checkSourceEvery is how often, in status checks, awaitCatchUp verifies that the source still
// has the WAL that the standby needs.
const checkSourceEvery = 50

// sourceTimelineStart returns the LSN at which the timeline of ref.Source began. It returns 0 for
// the first timeline, or if that cannot be determined.
func sourceTimelineStart(ctx context.Context, ref drivers.Ref) uint64 {
	o, err := querySource(ctx, ref)
	if err != nil || len(o.history) == 0 {
		return 0
	}
	return o.history[len(o.history)-1].end
}

// awaitCatchUp waits until a standby streams its source's timeline within postgres.max_lag. It
// returns immediately for a server without a source.
func (d *Driver) awaitCatchUp(ctx context.Context, ref drivers.Ref, p resourceDir, r record) (serverStatus, error) {
	unblock := d.rejoinUnblocker(ctx, ref, p, &r)
	timelineStart := sync.OnceValue(func() uint64 { return sourceTimelineStart(ctx, ref) })
	caughtUp := func(s serverStatus) bool {
		if s.data.Source != r.Source || exceedsMaxLag(ref, s) || s.refetching || s.partialSegment != "" {
			return false
		}
		// A standby first streams the rest of its own timeline, and only then requests the next one.
		return ref.Spec.Delayed() || s.data.Replayed.Offset > timelineStart()
	}
	for try := 1; ; try++ {
		s, err := d.pollStatus(ctx, ref, p, r.Port)
		if err != nil {
			return s, fmt.Errorf("%w; server log: %s", err, p.logSummary())
		}
		if restarted, err := d.raiseLimits(ctx, ref, p, &r, s); err != nil {
			return s, err
		} else if restarted {
			continue
		}
		if r.Source == "" || s.data.Role == forestall.RoleWriter || awaitsDelay(ref, s) || caughtUp(s) {
			if s.data.Role == forestall.RoleStandby {
				if walRemoved(ctx, ref, s) { // the receiver appears to stream until its request is rejected
					return s, errWALRemoved
				}
				err = dropSlotsOf(ctx, ref, p, r.Port, archiveSlot)
			}
			return s, err
		}
		if s.data.Source != r.Source {
			unblock(s)
		}
		if s.refetching && s.data.LagBytes == 0 && try%emptyCommitEvery == 0 {
			if err := commitEmptyTransaction(ctx, ref); err != nil {
				d.cfg.Log.Debug("cannot commit an empty transaction on the idle source to confirm the standby's position", "resource", ref.Resource, "err", err)
			}
		}
		if try%checkSourceEvery == 0 && s.idle && walRemoved(ctx, ref, s) {
			return s, errWALRemoved
		}
		ref.Report(95, fmt.Sprintf("catching up: %s behind %s (%s)", s.data.LagBytes, r.Source, orNone(s.status)))
		if err := owned.Sleep(ctx, 10*time.Millisecond); err != nil {
			if s.data.Source != "" || !s.idle { // the log may still have errors from before
				err = drivers.Because(forestall.RepairSlow, "", err)
			}
			return s, fmt.Errorf("the standby did not catch up with %s (%s; server log: %s): %w", r.Source, orNone(s.status), p.logSummary(), err)
		}
	}
}
