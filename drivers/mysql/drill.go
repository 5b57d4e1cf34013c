package mysql

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/db/mysqllogin"
)

// withTemporary calls f with a server in the drill directory that has no data yet, and removes it afterwards.
func (s *server) withTemporary(ctx context.Context, f func(*server) error) (err error) {
	t := &server{Driver: s.Driver, ref: s.ref, spec: s.spec, dir: s.dir.Drill(), account: s.account, temporary: true}
	t.ref.Resource, t.ref.MinPosition, t.ref.Sync, t.ref.MayWrite = s.ref.Resource+"/drill", forestall.Position{}, nil, nil
	t.r = record{MariaDB: s.r.MariaDB, Shared: s.r.Shared, Accepted: s.r.Accepted}
	remove := func(ctx context.Context) error { return cmp.Or(t.kill(ctx), os.RemoveAll(t.dir.String())) }
	defer func() { err = errors.Join(err, within(context.WithoutCancel(ctx), hungAfter, remove)) }()
	if err := inOrder(ctx, remove, t.layOut); err != nil {
		return err
	}
	if err := os.Link(s.passwordPath(), t.passwordPath()); err != nil {
		return err
	}
	return f(t)
}

// Drill implements drivers.Driver. It promotes a copy of the data, which has no port and runs no events.
func (d *Driver) Drill(ctx context.Context, ref drivers.Ref) (drivers.Result, error) {
	return d.task(ctx, "drill", ref, func(s *server, ctx context.Context) (res drivers.Result, err error) {
		began := time.Now()
		if err := inOrder(ctx, s.checkProvisioned, s.endLocalClone); err != nil {
			return res, err
		}
		err = s.withTemporary(ctx, func(t *server) error {
			if err := s.copyLocally(ctx, t); err != nil {
				return err
			}
			if err := t.install(ctx, t.staging(), false); err != nil {
				return err
			}
			return inOrder(ctx, t.start, t.resetCopy(nil), t.promote)
		})
		res.Message = fmt.Sprintf("copied the data, promoted the copy and committed a write in %v", time.Since(began).Round(time.Millisecond))
		return res, err
	})
}

func (s *server) copyLocally(ctx context.Context, t *server) error {
	target := filepath.Join(t.staging(), "data")
	switch err := s.makeDir(t.staging(), 0o700); {
	case err != nil:
		return err
	case !s.hasRoomForCopy(t.staging()):
		return errNoRoom(s.dir.String())
	case s.running() == nil:
		return s.runTimed("copying the data", t.tool(ctx, "/bin/cp", "-R", "--reflink=auto", s.paths().Data, target))
	case !s.r.MariaDB:
		err := s.runClone(ctx, "CLONE LOCAL DATA DIRECTORY = ?", target)
		if err != nil {
			_ = within(context.WithoutCancel(ctx), time.Second, s.endLocalClone) // the next drill repeats it
		}
		return err
	}
	if err := s.runTimed("copying the data", s.backupCommand(ctx, "--target-dir="+target)); err != nil {
		return err
	}
	return s.prepareBackup(ctx, target)
}

// endLocalClone ends the copy of an interrupted drill. MySQL continues it without its client, and rejects other copies meanwhile.
func (s *server) endLocalClone(ctx context.Context) error {
	if s.r.MariaDB || s.running() == nil {
		return nil
	}
	return poll(ctx, func() (bool, error) {
		clones, err := s.sessions(ctx, func(row mysqllogin.Row) bool {
			return row["user"] == mysqllogin.User && strings.HasPrefix(row["info"], "CLONE LOCAL")
		})
		return len(clones) == 0, cmp.Or(err, s.disconnect(ctx, clones))
	})
}
