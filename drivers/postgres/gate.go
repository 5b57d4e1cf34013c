package postgres

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/db/pglogin"
	"github.com/forestall/forestall/internal/host/procset"
)

// promoteFile is where a server looks when it gets SIGUSR1.
const promoteFile = "promote"

// permitPrefix begins the names of permits; the gate takes the one that names
// the server's own life.
const permitPrefix = "promote."

// errTooFew says that a standby has not replayed what it must have.
var errTooFew = errors.New("the standby has not replayed the primary's final position")

// dropPermits takes every permit back.
func dropPermits(p place) error {
	entries, err := os.ReadDir(p.Run())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), permitPrefix) {
			err = errors.Join(err, os.Remove(filepath.Join(p.Run(), e.Name())))
		}
	}
	return err
}

var (
	errNoSession = errors.New("cannot connect to the server")
	errRestarted = errors.New("the standby was restarted to resume its replay")
)

// replayPatience is how long a promotion waits for a replay that makes no progress.
const replayPatience = 2 * time.Second

// promotion is the outcome of a promotion.
type promotion struct {
	position forestall.Position
	note     string // appended to the task's message
}

// promoteWithoutSession promotes a server that admits no session during recovery. The
// position is checked against the WAL on disk. The epoch in the data can be read only
// afterwards; the lease and the epoch in the state file are checked before, as always.
func (d *Driver) promoteWithoutSession(ctx context.Context, ref drivers.Ref, p place, r *record, m mode) (promotion, error) {
	a, err := accountOf(ref.Spec.Postgres)
	if err != nil {
		return promotion{}, err
	}
	// A postmaster discards a promotion request made before it responds to clients.
	err = d.awaitServer(ctx, ref, p, r.Port, func(refusal error, _ []procset.Proc) error {
		if starting(refusal) {
			return errNoHotStandby
		}
		return nil
	})
	if err == nil {
		return d.promote(ctx, ref, p, r, m)
	}
	if !errors.Is(err, errNoHotStandby) {
		return promotion{}, err
	}
	if ref.MinPosition.Known() {
		end, err := d.endOfWAL(ctx, ref, p, 0)
		if err != nil {
			return promotion{}, err
		}
		if end.Less(ref.MinPosition) {
			return promotion{}, fmt.Errorf("%w: its WAL ends at %s, required %s: %w", errTooFew, end, ref.MinPosition, forestall.ErrRefused)
		}
	}
	err = d.open(ctx, ref, p, r, a, m, func(recovering *bool) error {
		if err := d.awaitServer(ctx, ref, p, r.Port, func(error, []procset.Proc) error { return nil }); err != nil {
			return err
		}
		c, err := here(ctx, ref, p, r.Port)
		if err != nil {
			return err
		}
		defer pglogin.Close(c)
		return c.QueryRow(ctx, "SELECT pg_is_in_recovery()").Scan(recovering)
	})
	if err != nil {
		return promotion{}, err
	}
	done, err := d.promote(ctx, ref, p, r, m)
	if errors.Is(err, forestall.ErrStaleEpoch) {
		err = errors.Join(err, d.stop(ctx, p, 0), r.change(p, func(r *record) { r.Writer, r.Fenced = false, true }))
	}
	return done, err
}

// promote makes the running standby the primary and returns when it has committed its
// epoch. It can be interrupted and repeated; on a primary it only commits the epoch.
func (d *Driver) promote(ctx context.Context, ref drivers.Ref, p place, r *record, m mode) (done promotion, err error) {
	c, err := d.lines.open(ctx, ref, p, r.Port)
	if err != nil {
		return done, fmt.Errorf("%w: %w", errNoSession, err)
	}
	defer pglogin.Close(c)
	standby := false
	if err := c.QueryRow(ctx, "SELECT pg_is_in_recovery()").Scan(&standby); err != nil {
		return done, err
	}
	if err := newer(ctx, c, ref); err != nil {
		return done, err
	}
	a, err := accountOf(ref.Spec.Postgres)
	if err != nil {
		return done, err
	}
	if !standby { // it is ordered to be what it is, as an adopted one was before
		if err := r.change(p, func(r *record) { r.Writer = true }); err != nil {
			return done, err
		}
	}
	if standby {
		s, err := d.replayed(ctx, ref, p, r, c)
		if err != nil {
			return done, err
		}
		if ref.Source != "" && !ref.MinPosition.Known() && !r.Writer {
			done.note = d.fetchWAL(ctx, ref, p, c, s)
		}
		unblock := d.unblocker(ctx, ref, p, c)
		if err := d.open(ctx, ref, p, r, a, m, func(recovering *bool) error {
			unblock() // a promotion replays all received WAL first
			return c.QueryRow(ctx, "SELECT pg_is_in_recovery()").Scan(recovering)
		}); err != nil {
			return done, err
		}
	}
	if _, err := os.Lstat(filepath.Join(p.Data(), standbySignal)); err != nil {
		return done, fmt.Errorf("the primary is unfenceable: %s is missing from its data directory (%w)", standbySignal, err)
	}
	// From here on it may be started by any means again. Our write need not wait
	// for that to be on disk.
	disarmed := make(chan error, 1)
	go func() { disarmed <- errors.Join(d.configure(ref, p, *r, a, m), reload(p)) }()
	done.position, err = stamp(ctx, c, ref)
	return done, errors.Join(err, <-disarmed)
}

// open promotes the server through the start-up write block. It stores the role and a
// configuration that prevents outside starts, creates the permit, signals the server
// and calls poll until recovery has ended. From then on, Restart promotes the server
// again.
func (d *Driver) open(ctx context.Context, ref drivers.Ref, p place, r *record, a owned.Account, m mode, poll func(recovering *bool) error) (err error) {
	m.armed = true
	writer := *r
	writer.Writer = true
	armed := make(chan error, 1)
	go func() { armed <- d.configure(ref, p, writer, a, m) }() // two files, on disk at the same time
	err = r.change(p, func(r *record) { r.Writer, r.Fenced = true, false })
	if err = errors.Join(err, <-armed); err != nil {
		return err
	}
	pid, began, err := p.life()
	if err != nil {
		return err
	}
	q, ok := p.server()
	if !ok || q.PID != pid {
		return errors.New("the server has exited")
	}
	defer func() { err = errors.Join(err, dropPermits(p)) }() // none is left to a promotion that nobody waits for
	// What took so long until here may have outlasted the lease.
	if ref.MayWrite != nil {
		if err := ref.MayWrite(ctx); err != nil {
			return err
		}
	}
	// Both are for this life of the server only, so neither must outlast the host's.
	if err := a.Touch(p.Run(), fmt.Sprintf("%s%d.%s", permitPrefix, pid, began)); err != nil {
		return err
	}
	if err := a.Touch(p.Data(), promoteFile); err != nil {
		return err
	}
	if err := q.Signal(unix.SIGUSR1); err != nil {
		return err
	}
	for {
		standby := true
		if err := poll(&standby); err != nil {
			return fmt.Errorf("promotion failed: %w; server log: %s", err, p.lastWords())
		}
		if !standby {
			return nil
		}
		if err := owned.Sleep(ctx, time.Millisecond); err != nil { // each is a tenth of one, and clients wait
			return fmt.Errorf("wait for the promotion: %w", err)
		}
	}
}

// replayed waits until the standby has replayed ref.MinPosition and can be promoted.
// It resumes paused replay and ends sessions that block it, and fails if replay still
// makes no progress.
func (d *Driver) replayed(ctx context.Context, ref drivers.Ref, p place, r *record, c *pgx.Conn) (seen, error) {
	var was forestall.Position
	since, unblock := time.Now(), d.unblocker(ctx, ref, p, c)
	for {
		unblock()
		s, err := lookBy(ctx, c, p)
		if err != nil {
			return s, err
		}
		if restarted, err := d.raiseLimits(ctx, ref, p, r, s); restarted {
			return s, errRestarted // the caller starts over, and meets any error again
		} else if err != nil {
			return s, err
		}
		enough := !s.data.Replayed.Less(ref.MinPosition)
		// A promotion ends a pause, but it begins only after ref.MinPosition is replayed.
		if s.paused && (!enough || ref.Role == forestall.RoleStandby) {
			if err := d.resumeReplay(ctx, ref, p, r, c); err != nil {
				return s, err
			}
		}
		switch {
		case enough && s.holed == "":
			return s, nil
		case enough && s.status == "":
			// Nobody fills it any more, and an older timeline's file has all that was
			// replayed: what only this file would have, nobody here ever read.
			d.cfg.Log.Warn("renaming a partially received WAL segment before the promotion", "group", ref.Group, "resource", ref.Resource, "epoch", ref.Epoch, "reason", s.holed)
			file := filepath.Join(p.Data(), "pg_wal", s.holed)
			if err := os.Rename(file, file+".partial"); err != nil { // as PostgreSQL calls such files, and leaves them alone
				return s, err
			}
			continue
		}
		if s.data.Replayed != was {
			was, since = s.data.Replayed, time.Now()
		}
		if s.idle && s.data.Source == "" || time.Since(since) > replayPatience {
			return s, fmt.Errorf("%w: replayed %s, needed %s: %w", errTooFew, s.data.Replayed, ref.MinPosition, forestall.ErrRefused)
		}
		ref.Report(30, fmt.Sprintf("waiting for WAL replay: at %s, need %s", s.data.Replayed, ref.MinPosition))
		if err := owned.Sleep(ctx, 5*time.Millisecond); err != nil {
			return s, fmt.Errorf("replayed %s, needed %s: %w", s.data.Replayed, ref.MinPosition, err)
		}
	}
}

// newer refuses when the data itself says that a later epoch wrote it.
func newer(ctx context.Context, c *pgx.Conn, ref drivers.Ref) error {
	var epoch int64
	err := c.QueryRow(ctx, "SELECT coalesce(max(epoch), 0) FROM forestall.writer").Scan(&epoch)
	if err != nil {
		return fmt.Errorf("read the epoch from forestall.writer: %w", err)
	}
	if uint64(epoch) > ref.Epoch {
		return fmt.Errorf("the data was written in epoch %d, which is newer than %d: %w", epoch, ref.Epoch, forestall.ErrStaleEpoch)
	}
	return nil
}

// stamp is the write that proves the writer: who it is, by which epoch. It
// waits for no standby, which might not be there yet, but for the disk.
func stamp(ctx context.Context, c *pgx.Conn, ref drivers.Ref) (forestall.Position, error) {
	var at forestall.Position
	tx, err := c.Begin(ctx)
	if err != nil {
		return at, fmt.Errorf("write the epoch to forestall.writer: %w", err)
	}
	defer tx.Rollback(ctx) //nolint:errcheck // committed, or the connection is closed next
	if _, err := tx.Exec(ctx, "SET LOCAL synchronous_commit = local"); err != nil {
		return at, fmt.Errorf("write the epoch to forestall.writer: %w", err)
	}
	_, err = tx.Exec(ctx, `INSERT INTO forestall.writer (one, epoch, resource, at) VALUES (true, $1, $2, now())
		ON CONFLICT (one) DO UPDATE SET epoch = excluded.epoch, resource = excluded.resource, at = excluded.at`, int64(ref.Epoch), string(ref.Resource))
	if err != nil {
		return at, fmt.Errorf("write the epoch to forestall.writer: %w", err)
	}
	if err := tx.Commit(ctx); err != nil {
		return at, fmt.Errorf("write the epoch to forestall.writer: %w", err)
	}
	var tl, lsn string
	if err := c.QueryRow(ctx, "SELECT substr(pg_walfile_name(l), 1, 8), l::text FROM pg_current_wal_flush_lsn() l").Scan(&tl, &lsn); err != nil {
		return at, err
	}
	return hexPosition(tl, lsn)
}

// reload has the server read its configuration again.
func reload(p place) error {
	q, ok := p.server()
	if !ok {
		return errors.New("the server has exited")
	}
	return q.Signal(unix.SIGHUP)
}
