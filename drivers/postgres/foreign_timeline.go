package postgres

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
)

// The archive can have a timeline that a standby has not seen: that of a short-lived primary, or of a
// restored copy. A primary with the same number could archive nothing, so a promotion skips it (docs/adr/0340).

// timelineLookupLimit is how long the archive may delay a promotion.
const timelineLookupLimit = 2 * time.Second

// mostSkippedTimelines limits the files that a corrupt mark can cause.
const mostSkippedTimelines = 1000

// noteNewestTimeline records a later timeline in the archive for the primary and its standbys.
func (j archiveJob) noteNewestTimeline(repo repository) {
	_, last := repo.archive()
	if j.mark.NewestTimeline = timelineOf(last); j.mark.NewestTimeline <= j.chain.timeline {
		j.mark.NewestTimeline = 0
	}
	if !j.server.Alive() { // the data directory may belong to a standby by now
		return
	}
	if err := j.p.setArchiveMark(j.a, j.mark); err != nil {
		j.d.cfg.Log.Warn("cannot record the newest timeline in the archive", "group", j.ref.Group, "resource", j.ref.Resource, "err", err)
	}
}

// noteMissedTimelines records the timelines that were archived in epochs that the standby on c has
// not replayed. It reads the archive only if there are such epochs.
func (d *Driver) noteMissedTimelines(ctx context.Context, ref drivers.Ref, p resourceDir, a owned.Account, c *pgx.Conn) error {
	var missed bool
	var command string
	err := c.QueryRow(ctx, `SELECT current_setting('archive_mode') <> 'off' AND EXISTS (SELECT FROM forestall.writer WHERE epoch + 1 < $1),
		current_setting('archive_command')`, int64(ref.Epoch)).Scan(&missed, &command)
	if err != nil || !missed {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, d.timelineLookupLimit)
	defer cancel()
	mark := p.archiveMark()
	for next := max(newestTimeline(p.inData("pg_wal")), mark.NewestTimeline, 1) + 1; d.hasArchived(ctx, ref, a, command, historyName(next)); next++ {
		mark.NewestTimeline = next
	}
	return errors.Join(ctx.Err(), p.setArchiveMark(a, mark))
}

// hasArchived reports whether the file is found in the archive before ctx ends.
func (d *Driver) hasArchived(ctx context.Context, ref drivers.Ref, a owned.Account, command, name string) bool {
	p, found := dirOf(ref), make(chan bool, 1)
	go func() { // a network file system can block without limit
		stanza := ref.Spec.Postgres.PgBackRest
		if stanza == nil {
			found <- p.alreadyCopied(a, command, name)
			return
		}
		fetched := filepath.Join(p.Run(), name)
		_, err := d.runTool(ctx, ref, p, backRestArgs(*stanza, "--no-archive-async", "--pg1-path="+p.Data(), "archive-get", name, fetched)...)
		found <- errors.Join(err, os.Remove(fetched)) == nil
	}()
	select {
	case yes := <-found:
		return yes
	case <-ctx.Done():
		return false
	}
}

// skipArchivedTimelines creates an empty history file for each later timeline in the archive.
// PostgreSQL chooses the first number without such a file.
func skipArchivedTimelines(p resourceDir, a owned.Account) (err error) {
	archived := p.archiveMark().NewestTimeline
	if archived == 0 {
		return nil
	}
	wal := p.inData("pg_wal")
	own := max(newestTimeline(wal), 1)
	for timeline := own + 1; err == nil && timeline <= min(archived, own+mostSkippedTimelines); timeline++ {
		err = a.Touch(wal, historyName(timeline))
	}
	return err
}

// dropSkippedTimelines removes the empty history files of an unfinished promotion. A server that
// starts would take the last one for its recovery target, and fail.
func dropSkippedTimelines(p resourceDir, a owned.Account) error {
	dir := p.inData("pg_wal")
	entries, _ := os.ReadDir(dir) // the start reports a missing directory
	own := newestTimeline(dir)
	for _, e := range entries {
		if !strings.HasSuffix(e.Name(), ".history") || timelineOf(e.Name()) <= own {
			continue
		}
		wal, err := openOwned(dir, a)
		if err != nil {
			return err
		}
		if err := errors.Join(wal.Remove(e.Name()), wal.Close()); err != nil {
			return err
		}
	}
	return nil
}
