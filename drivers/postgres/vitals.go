package postgres

import (
	"context"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/background"
	"github.com/forestall/forestall/drivers/internal/diskcheck"
	"github.com/forestall/forestall/internal/db/pglogin"
	"github.com/forestall/forestall/internal/host/procset"
)

// vitals holds the checks that distinguish a slow server from one that is hung or cannot write.
// They belong to one postmaster, and do not depend on the deadline of a status check.
type vitals struct {
	server  procset.Proc
	disk    diskcheck.Checker
	commit  background.Check
	session connPool     // the connection of the test commits; it is kept even if logins fail
	walTime atomic.Int64 // the result of lastWALWrite at the previous check, or 0
	flushed atomic.Uint64
}

func (d *Driver) vitalsOf(p resourceDir, server procset.Proc) *vitals {
	v, ok := d.vitals.get(p)
	if !ok || v.server.PID != server.PID || v.server.Start != server.Start {
		v = &vitals{server: server}
		d.vitals.set(p, v)
	}
	return v
}

// cannotWrite reports whether the disks of the server in p rejected writes when it was last checked.
func (d *Driver) cannotWrite(p resourceDir) bool {
	v, ok := d.vitals.get(p)
	return ok && v.disk.Failing()
}

// lastFlush returns the position that the server in p last reported, or 0.
func (d *Driver) lastFlush(p resourceDir) uint64 {
	if v, ok := d.vitals.get(p); ok {
		return v.flushed.Load()
	}
	return 0
}

// observe adds the server's signs of life and its storage fault to o, which holds the result of the
// status queries. accepting is false while the server starts, recovers or shuts down.
func (v *vitals) observe(ctx context.Context, ref drivers.Ref, r record, accepting bool, o *forestall.Observed) {
	p := dirOf(ref)
	disk := v.disk.Check(func() error {
		a, err := accountOf(ref.Spec.Postgres)
		if err != nil {
			return err
		}
		return diskcheck.Write(v.server.PID, a, append([]string{p.Data()}, linkedVolumes(p.Data())...)...)
	})
	o.Fault, o.FaultWhy = disk.Fault, disk.Why
	primary, responsive := r.Writer, o.Data != nil
	if responsive {
		primary = o.Data.Role == forestall.RoleWriter
		v.flushed.Store(o.Data.Replayed.Offset)
	}
	full := false
	if primary && accepting {
		err := v.commit.Run(ctx, func(ctx context.Context) error { return v.testCommit(ctx, ref, p, r.Port) })
		if o.Commits = err == nil; o.Ready && !o.Commits && pglogin.Code(err) == "" {
			o.Ready, o.ReadyWhy = false, "a test commit did not complete: "+err.Error()
		}
		responsive, full = o.Commits, pglogin.Code(err) == tooManyConnections
	}
	var written int64
	if accepting && !responsive {
		written = lastWALWrite(p)
	}
	before := v.walTime.Swap(written)
	// Without a connection slot for the test commit, the server's response and the disk check stand in for it.
	o.Progress = full || before != 0 && written != 0 && written != before
	if disk.Blocked { // the WAL may be on another disk, which still works
		o.Commits, o.Progress = false, false
	}
	o.LongFlush = primary && accepting && !o.Commits && v.disk.Flush.Advances(v.server.PID)
	o.Progress = o.Progress || o.LongFlush
}

// testCommit commits a logical message, the smallest write that is flushed to disk. It does not wait
// for synchronous standbys, and needs no lock on a table.
func (v *vitals) testCommit(ctx context.Context, ref drivers.Ref, p resourceDir, port int) error {
	key := keyOf(p, port)
	commit := func(c *pooledConn) error {
		_, err := c.Exec(ctx, "SET LOCAL synchronous_commit = local; SELECT pg_logical_emit_message(true, 'forestall', '')")
		return err
	}
	if c := v.session.take(key); c != nil {
		if err := commit(c); !c.IsClosed() {
			v.session.put(key, c)
			return err
		}
	}
	cfg, err := localConnConfig(ref, p, port)
	if err != nil {
		return err
	}
	cfg.ConnectTimeout, cfg.RuntimeParams["statement_timeout"] = time.Minute, "0"
	c := new(pooledConn)
	if c.Conn, err = pgx.ConnectConfig(ctx, cfg); err != nil {
		return err
	}
	defer v.session.put(key, c)
	return commit(c)
}

// lastWALWrite returns the latest modification time of the WAL files, or 0 if they cannot be
// read. It needs no connection. PostgreSQL writes no further WAL while a flush is blocked.
func lastWALWrite(p resourceDir) (latest int64) {
	entries, _ := os.ReadDir(filepath.Join(p.Data(), "pg_wal"))
	for _, e := range entries {
		if info, err := e.Info(); err == nil && info.Mode().IsRegular() {
			latest = max(latest, info.ModTime().UnixNano())
		}
	}
	return latest
}
