package postgres

import (
	"context"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers/internal/background"
	"github.com/forestall/forestall/drivers/internal/diskcheck"
	"github.com/forestall/forestall/internal/db/pglogin"
	"github.com/forestall/forestall/internal/host/procset"
)

// vitals holds the checks that distinguish a slow server from one that is hung or cannot write.
// They belong to one postmaster, and do not depend on the deadline of a status check.
type vitals struct {
	postmaster procset.Proc
	disk       diskcheck.Checker
	commit     background.Check
	session    connPool     // the connection of the test commits; it is kept even if logins fail
	walTime    atomic.Int64 // the result of lastWALWrite at the previous check, or 0
	flushed    atomic.Uint64
}

func (s *server) vitalsOf(postmaster procset.Proc) *vitals {
	v, ok := s.memory().vitals.get()
	if !ok || v.postmaster.PID != postmaster.PID || v.postmaster.Start != postmaster.Start {
		v = &vitals{postmaster: postmaster}
		s.memory().vitals.set(v)
	}
	return v
}

// cannotWrite reports whether the disks of the server rejected writes when it was last checked.
func (s *server) cannotWrite() bool {
	v, ok := s.memory().vitals.get()
	return ok && v.disk.Failing()
}

// lastFlush returns the position that the server last reported, or 0.
func (s *server) lastFlush() uint64 {
	if v, ok := s.memory().vitals.get(); ok {
		return v.flushed.Load()
	}
	return 0
}

// observeVitals adds the server's signs of life and its storage fault to o, which holds the result of the
// status queries. accepting is false while the server starts, recovers or shuts down.
func (s *server) observeVitals(ctx context.Context, v *vitals, accepting bool, o *forestall.Observed) {
	disk := v.disk.Check(func() error {
		a, err := accountOf(s.ref.Spec.Postgres)
		if err != nil {
			return err
		}
		return diskcheck.Write(v.postmaster.PID, a, append([]string{s.dir.Data()}, linkedVolumes(s.dir.Data())...)...)
	})
	o.Fault, o.FaultWhy = disk.Fault, disk.Why
	primary, responsive := s.r.Writer, o.Data != nil
	if responsive {
		primary = o.Data.Role == forestall.RoleWriter
		v.flushed.Store(o.Data.Replayed.Offset)
	}
	full := false
	if primary && accepting {
		err := v.commit.Run(ctx, func(ctx context.Context) error { return s.testCommit(ctx, v) })
		if o.Commits = err == nil; o.Ready && !o.Commits && pglogin.Code(err) == "" {
			o.Ready, o.ReadyWhy = false, "a test commit did not complete: "+err.Error()
		}
		responsive, full = o.Commits, pglogin.Code(err) == tooManyConnections
	}
	var written int64
	if accepting && !responsive {
		written = lastWALWrite(s.dir)
	}
	before := v.walTime.Swap(written)
	// Without a connection slot for the test commit, the server's response and the disk check stand in for it.
	o.Progress = full || before != 0 && written != 0 && written != before
	if disk.Blocked { // the WAL may be on another disk, which still works
		o.Commits, o.Progress = false, false
	}
	o.LongFlush = primary && accepting && !o.Commits && v.disk.Flush.Advances(v.postmaster.PID)
	o.Progress = o.Progress || o.LongFlush
}

// testCommit commits the smallest write that is flushed to disk, without waiting for synchronous standbys.
func (s *server) testCommit(ctx context.Context, v *vitals) error {
	key := keyOf(s.dir, s.r.Port)
	if c := v.session.take(key); c != nil {
		if err := pglogin.CommitNothing(ctx, c.Conn, true); !c.IsClosed() {
			v.session.put(key, c)
			return err
		}
	}
	cfg, err := s.localConnConfig()
	if err != nil {
		return err
	}
	cfg.ConnectTimeout, cfg.RuntimeParams["statement_timeout"] = time.Minute, "0"
	c := new(pooledConn)
	if c.Conn, err = pgx.ConnectConfig(ctx, cfg); err != nil {
		return err
	}
	defer v.session.put(key, c)
	return pglogin.CommitNothing(ctx, c.Conn, true)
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
