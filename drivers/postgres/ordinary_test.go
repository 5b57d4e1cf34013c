package postgres

import (
	"context"
	"os"
	"path/filepath"
	"testing"

	"github.com/forestall/forestall/drivers"
)

const systemOIDs = `SELECT coalesce(string_agg(name, ','), '') FROM (
	SELECT relname, oid FROM pg_class WHERE relnamespace = 'forestall'::regnamespace
	UNION ALL SELECT typname, oid FROM pg_type WHERE typnamespace = 'forestall'::regnamespace) o (name, oid) WHERE oid < 16384`

func (b *bench) succeed(t *testing.T, method driverMethod, ref drivers.Ref) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), stepTimeout)
	defer cancel()
	if _, err := method(b.Driver, ctx, ref); err != nil {
		t.Fatal(err)
	}
}

func TestManagedServerBehavesLikeAnOrdinaryOne(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	primary, standby := b.pair(t)

	if got := must(t, primary, systemOIDs+" OR 'forestall'::regrole::oid < 16384"); got != "" {
		t.Errorf("OIDs in the system range, which break pg_upgrade: %s", got)
	}
	if got := must(t, primary, "SHOW wal_sender_timeout"); got != "1min" {
		t.Errorf("wal_sender_timeout of other replication clients is %s, want the default", got)
	}
	if got := must(t, standby, "SELECT conninfo LIKE '%wal_sender_timeout=10s%' FROM pg_stat_wal_receiver"); got != "t" {
		t.Error("the standby does not set wal_sender_timeout for its connection")
	}

	// A primary ignores a recovery target, so one is often left behind by a manual restore.
	must(t, primary, "ALTER SYSTEM SET recovery_target_time = '2100-01-01'")
	b.succeed(t, (*Driver).Fence, primary)
	primary.Epoch++
	b.succeed(t, (*Driver).Activate, primary)
	if got := must(t, primary, "SELECT current_setting('recovery_target_time') || pg_is_in_recovery()"); got != "false" {
		t.Errorf("recovery target and recovery state after a restart: %s", got)
	}
}

func TestEpochTableOfEarlierReleaseGetsOrdinaryOIDs(t *testing.T) {
	t.Parallel()
	b := newBench(t)
	// Without the effect of pg_resetwal, the database is created as earlier releases did.
	bin := filepath.Join(filepath.Dir(b.Spec.Postgres.PasswordFile), "bin")
	programs, err := filepath.Glob(filepath.Join(binDir, "*"))
	if err != nil || os.Mkdir(bin, 0o755) != nil {
		t.Fatal("cannot create the program directory", err)
	}
	for _, program := range programs {
		name := filepath.Base(program)
		if name == "pg_resetwal" {
			program = "/bin/true"
		}
		if err := os.Symlink(program, filepath.Join(bin, name)); err != nil {
			t.Fatal(err)
		}
	}
	b.Spec.Postgres.BinDir = bin
	primary, _ := b.pair(t)
	row := must(t, primary, "TABLE forestall.writer")
	if must(t, primary, systemOIDs) == "" {
		t.Fatal("the test database already has ordinary OIDs")
	}

	if _, err := b.Driver.Reload(t.Context(), primary); err != nil {
		t.Fatal(err)
	}
	if got := must(t, primary, systemOIDs); got != "" {
		t.Errorf("OIDs in the system range after the repair: %s", got)
	}
	if got := must(t, primary, "TABLE forestall.writer"); got != row {
		t.Errorf("the stored epoch changed from %s to %s", row, got)
	}
	b.succeed(t, (*Driver).Restart, primary) // it writes the epoch
}
