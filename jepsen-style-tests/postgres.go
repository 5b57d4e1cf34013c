package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/internal/testkit/history"
)

// postgres is the engine for PostgreSQL.
type postgres struct{}

func (postgres) driver() string { return "postgres" }

func (w *world) passFile() string { return filepath.Join(w.Dir, "callers.pgpass") }

func (postgres) setUp(w *world) error {
	err := os.WriteFile(w.passFile(), []byte("*:*:*:"+history.Role+":unused\n"), 0o600) // PostgreSQL trusts these clients, so the password is unused
	if err == nil && w.backups {
		err = w.createRepository()
	}
	return err
}

func (postgres) spec(w *world, db database) (section, listen, probe string) {
	settings := `max_connections: "100", shared_buffers: 32MB, max_wal_size: 96MB, min_wal_size: 48MB`
	if db.temporary { // a standby that is cut off then keeps reporting that it is ready
		settings += ", wal_receiver_timeout: 2min"
	}
	section = fmt.Sprintf("  settings: {%s}\n  hba: [%q]", settings, w.hba())
	if w.backups && !db.temporary {
		section += "\n  pgbackrest: " + w.stanza(db)
	}
	listen = "protocol: postgres, tls: refuse"
	if db.id == tuned {
		listen += ", pass_file: " + w.passFile()
	}
	return section, listen, "type: postgres"
}

// hba returns the access rule for the suite's clients.
func (w *world) hba() string {
	return fmt.Sprintf("host all postgres,%s %s trust", history.Role, w.hosts[localcluster.Operator].Network())
}

func (postgres) prepare(ctx context.Context, w *world, db database) error {
	return history.Prepare(ctx, dsn("postgres", db.fronts[0]), w.hosts[localcluster.Operator].Dial)
}

func (postgres) dsn(address string) string { return dsn(history.Role, address) }

// dsn returns the connection string for a role.
func dsn(role, address string) string {
	return "postgres://" + role + "@" + address + "/postgres?sslmode=disable"
}

func (postgres) process(command string) (main, child bool) {
	return strings.Contains(command, "/bin/postgres -D"), strings.HasPrefix(command, "postgres: ")
}

func (p postgres) busySession(ctx context.Context, w *world, address string) (func(context.Context), error) {
	cfg, err := pgx.ParseConfig(p.dsn(address))
	if err != nil {
		return nil, err
	}
	cfg.DialFunc = w.hosts[localcluster.Operator].Dial
	c, err := pgx.ConnectConfig(ctx, cfg)
	return func(busy context.Context) {
		defer c.Close(ctx)
		for err == nil {
			_, err = c.Exec(busy, "SELECT count(*) FROM generate_series(1, 50000)")
		}
	}, err
}

// exhaustLog fills the victim's disk and switches WAL segments until the victim cannot
// write the next one. PostgreSQL first uses up the segments that it has recycled.
func (postgres) exhaustLog(ctx context.Context, w *world, primary, victim *forestallpb.Resource) error {
	const segments, flushWithin = 32, 5 * time.Second
	for n := range segments {
		if err := w.hosts[victim.GetNode()].Fill(); err != nil { // a checkpoint may have freed space
			return err
		}
		var position string
		if err := w.query(ctx, primary, "SELECT pg_switch_wal()::text", &position); err != nil {
			if n == 0 && primary != victim {
				return err
			}
			return ctx.Err()
		}
		// The clients' next commit goes to the new segment.
		flushed := "pg_last_wal_receive_lsn()"
		if victim == primary {
			flushed = "pg_current_wal_flush_lsn()"
		}
		if w.until(ctx, flushWithin, victim, fmt.Sprintf("%s > '%s'::pg_lsn + (16777216 - ('%[2]s'::pg_lsn - '0/0') %% 16777216) %% 16777216", flushed, position)) != nil {
			return ctx.Err()
		}
	}
	return fmt.Errorf("%s still writes WAL after %d segments on a full disk", victim.GetId(), segments)
}

// admitStandbys keeps the changed role locked, because the agent restores it as soon as it can.
func (postgres) admitStandbys(ctx context.Context, w *world, primary *forestallpb.Resource, admit bool) error {
	const deny, holder = "BEGIN; ALTER ROLE forestall NOREPLICATION; ", "FROM pg_stat_activity WHERE query LIKE 'BEGIN; ALTER ROLE%' AND wait_event = 'PgSleep'"
	if admit {
		return w.query(ctx, primary, "SELECT pg_terminate_backend(pid) "+holder)
	}
	go func() { // ends with an error when the standbys are admitted
		_ = w.query(context.WithoutCancel(ctx), primary, deny+"COMMIT; "+deny+"SELECT pg_sleep(3600)")
	}()
	return w.until(ctx, 10*time.Second, primary, "EXISTS (SELECT "+holder+")")
}

// blockReplay causes a recovery conflict.
func (postgres) blockReplay(ctx context.Context, w *world, primary *forestallpb.Resource, standbys []*forestallpb.Resource) (_ func() error, err error) {
	reporting, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var reports sync.WaitGroup
	endReports := func() error { cancel(); reports.Wait(); return nil }
	err = w.query(ctx, primary, "CREATE TABLE IF NOT EXISTS report ()")
	onStandbys := func(condition string) {
		for _, s := range standbys {
			if err == nil {
				err = w.until(ctx, 20*time.Second, s, condition)
			}
		}
	}
	onStandbys("to_regclass('report') IS NOT NULL")
	for _, s := range standbys {
		reports.Go(func() {
			_ = w.query(reporting, s, "SET client_connection_check_interval = 500; SELECT count(*), pg_sleep(200) FROM report") // PostgreSQL cancels it
		})
	}
	onStandbys("EXISTS (SELECT FROM pg_locks WHERE relation = 'report'::regclass AND granted)")
	if err == nil {
		err = w.query(ctx, primary, "TRUNCATE report")
	}
	onStandbys("EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'startup' AND wait_event_type = 'Lock')")
	return endReports, err
}

// query runs SQL as the superuser on one copy, in a new session that does not wait
// for standbys. If results are given, it scans one row into them.
func (w *world) query(ctx context.Context, on *forestallpb.Resource, sql string, results ...any) error {
	cfg, err := pgx.ParseConfig(dsn("postgres", on.GetAddress()) + "&synchronous_commit=local")
	if err != nil {
		return err
	}
	cfg.DialFunc = w.hosts[localcluster.Operator].Dial
	c, err := pgx.ConnectConfig(ctx, cfg)
	if err != nil {
		return err
	}
	defer c.Close(ctx)
	if len(results) > 0 {
		return c.QueryRow(ctx, sql).Scan(results...)
	}
	_, err = c.Exec(ctx, sql)
	return err
}

// until waits for an SQL condition to become true on one copy.
func (w *world) until(ctx context.Context, limit time.Duration, on *forestallpb.Resource, condition string) error {
	return local.Until(ctx, limit, fmt.Sprintf("%q on %s", condition, on.GetId()), func(ctx context.Context) (holds bool, err error) {
		if err = w.query(ctx, on, "SELECT "+condition, &holds); !holds {
			err = errors.Join(err, sleep(ctx, 200*time.Millisecond)) // each attempt is a login
		}
		return holds, err
	})
}
