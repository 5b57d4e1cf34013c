package postgres

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/internal/dispose"
	"github.com/forestall/forestall/drivers/internal/prereq"
	"github.com/forestall/forestall/drivers/owned"
)

// createFromBackup fills p.copy with the first data of a group that has postgres.restore.
func (d *Driver) createFromBackup(ctx context.Context, ref drivers.Ref, p resourceDir, r *record, a owned.Account) error {
	spec := ref.Spec.Postgres.Restore
	repo, err := d.openRepository(ctx, ref, spec.From, "")
	if err != nil {
		return fmt.Errorf("postgres.restore: %w", err)
	}
	plan, err := repo.planRecovery(ctx, spec.Target, "")
	if err != nil {
		return fmt.Errorf("postgres.restore: %w", err)
	}
	j := backupRecovery{plan, d, ref, p, r, a}
	if err := j.restoreFiles(ctx, ""); err != nil {
		return err
	}
	// A copied subscription would consume the changes that the source's subscription needs.
	outcome, err := j.recoverToTarget(ctx, "UPDATE pg_subscription SET subenabled = false;\n\n")
	if r.origin = "; " + outcome; err != nil {
		return err
	}
	files, err := filesIn(j.data()).read(a)
	if err != nil {
		return err
	}
	return checkOrigins(j.data(), effective(files.settings.values(), ref.Spec.Postgres.Settings, files.system.values())[originsSetting(j.data())])
}

// copyFromRepository tries to fill p.copy with a standby's data without reading it from a server.
// If it returns false, p.copy is empty again.
func (d *Driver) copyFromRepository(ctx context.Context, ref drivers.Ref, p resourceDir, r *record, a owned.Account, walDir string) (bool, error) {
	// Replaying a CREATE TABLESPACE would write into the tablespace of data that is being replaced.
	if ref.Spec.Postgres.PgBackRest == nil || !dispose.IsEmpty(p.inData("pg_tblspc")) {
		return false, nil
	}
	label, failure := d.restoreStandby(ctx, ref, p, r, a, walDir)
	if failure == nil || ctx.Err() != nil {
		r.origin += "; created from backup " + label
		return true, failure
	}
	d.cfg.Log.Warn("cannot create the standby from a backup; copying from a server", "group", ref.Group, "resource", ref.Resource, "operation", ref.Task, "err", failure)
	r.origin += "; copied from a server, because the repository is unusable: " + failure.Error()
	if err := p.kill(ctx); err != nil {
		return false, err
	}
	return false, prereq.AsAccount(a, func() error {
		entries, err := os.ReadDir(p.copy())
		for _, e := range entries {
			err = errors.Join(err, os.RemoveAll(filepath.Join(p.copy(), e.Name())))
		}
		return err
	})
}

// stalledAfter is how long a standby's restore may make no progress. It is below the leader's
// limit, which leaves time to copy from a server instead.
const stalledAfter = 4 * time.Minute

func (d *Driver) restoreStandby(ctx context.Context, ref drivers.Ref, p resourceDir, r *record, a owned.Account, walDir string) (label string, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stall := time.AfterFunc(stalledAfter, func() { cancel(fmt.Errorf("no progress for %v", stalledAfter)) })
	defer stall.Stop()
	report, last := ref.Report, ""
	ref.Progress = func(percent int, message string) {
		if message != last {
			stall.Reset(stalledAfter)
		}
		last = message
		report(percent, message)
	}
	o, err := querySource(ctx, ref)
	if err != nil {
		return "", err
	}
	plan := recoveryPlan{timeline: o.timeline}
	if plan.repo, err = d.openRepository(ctx, ref, *ref.Spec.Postgres.PgBackRest, o.system); err != nil {
		return "", err
	}
	if plan.backup, err = plan.repo.choose(ctx, o, forestall.RestoreTarget{}); err != nil {
		return "", err
	}
	j := backupRecovery{plan, d, ref, p, r, a}
	if err := j.restoreFiles(ctx, walDir); err != nil {
		return "", errors.Join(context.Cause(ctx), err)
	}
	next, err := j.replayArchive(ctx)
	if err != nil {
		return "", err
	}
	has, err := sourceHasWAL(ctx, ref, next)
	if err == nil && !has {
		err = fmt.Errorf("neither the archive nor the primary has the WAL at %X/%X; take a new backup", next>>32, uint32(next))
	}
	return plan.backup.Label, err
}
