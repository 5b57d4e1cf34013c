package redis

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/dispose"
	"github.com/forestall/forestall/internal/db/resp"
	"github.com/forestall/forestall/internal/disposal"
)

// mayOverwrite reports whether a full synchronization from the source may replace the data of the local
// server, which has state s and extent own.
func (u upstream) mayOverwrite(ctx context.Context, c *resp.Conn, s state, own extent) (bool, error) {
	if u.admitted(s) {
		return true, nil // decided at its admission
	}
	empty, err := isEmpty(ctx, c, s)
	if err != nil {
		return false, err
	}
	contained, err := u.contains(ctx, s, own)
	return disposal.Permitted(disposal.Evidence{Empty: empty, Contained: contained}), err
}

// keepData adds a snapshot of the running server to the node's kept files, unless an earlier attempt has.
func keepData(ctx context.Context, ref drivers.Ref, p resourceDir, r *record, own extent) error {
	if r.Kept != nil && (*r.Kept == own || r.Kept.contains(own)) {
		return nil
	}
	if err := keepSnapshot(ctx, ref, p, *r, fmt.Sprintf("this snapshot of position %s may have writes that the primary lacks", own.position())); err != nil {
		cause, remedy := forestall.RepairHost, "free disk space and memory for one snapshot on the standby's node"
		if ctx.Err() != nil {
			cause, remedy = forestall.RepairSlow, ""
		}
		return drivers.Because(cause, remedy, fmt.Errorf("the server may have writes that %s lacks, and they could not be saved: %w", ref.Source, err))
	}
	return r.change(p, func(r *record) { r.Kept = &own })
}

// staging returns the directory of a snapshot that is about to be kept.
func (p resourceDir) staging() string { return p.At("snapshot") }

func keepSnapshot(ctx context.Context, ref drivers.Ref, p resourceDir, r record, reason string) error {
	staging := p.staging()
	if err := errors.Join(os.RemoveAll(staging), os.Mkdir(staging, 0o700)); err != nil {
		return err
	}
	if _, err := save(ctx, ref, p); err != nil {
		return err
	}
	if err := linkOrCopy(p.snapshot(r), filepath.Join(staging, "dump.rdb")); err != nil {
		return err
	}
	_, err := dispose.Path(ref, staging, disposal.Evidence{}, reason)
	return err
}

// prepareRemoval saves data that is only in memory and has to outlast the resource. It reports whether the
// server never had any data.
func prepareRemoval(ctx context.Context, ref drivers.Ref, p resourceDir, r record) (unused bool, err error) {
	if disposal.Permitted(dispose.OfTask(ref)) {
		return false, nil
	}
	query, cancel := context.WithTimeout(ctx, 2*queryTimeout)
	defer cancel()
	var s state
	c, err := connectLocal(query, ref, p)
	if err == nil {
		defer c.Close()
		s, err = queryState(query, c)
	}
	switch _, runs := p.server(); {
	case err == nil && s.timeline != 0:
		err = persist(ctx, ref, p)
	case err == nil, !runs, r.Unused, !ref.Spec.Capabilities().Volatile: // its files have all that can be kept
		return r.Unused, nil
	}
	if err != nil {
		return false, fmt.Errorf("the data may have no other copy, and could not be saved; check the server and its disk, or kill it to give the data up: %w", err)
	}
	return false, nil
}
