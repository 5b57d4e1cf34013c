package monitoring

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/evidence"
)

func TestTokenWarnsInLastQuarterOfItsLife(t *testing.T) {
	const day = 24 * time.Hour
	for _, c := range []struct {
		life, left time.Duration
		want       string
	}{
		{365 * day, 31 * day, "1 passed"},
		{365 * day, 29 * day, "expires on"},
		{8 * day, 3 * day, "1 passed"},
		{8 * day, -day, "expired on"},
		{time.Hour, time.Minute, "[]"},
	} {
		var check clusterCheck
		end := time.Now().Add(c.left)
		check.checkToken(forestall.JoinToken{ID: "ci", Role: forestall.TokenAPI, CreatedAt: end.Add(-c.life), ExpiresAt: end})
		if got := fmt.Sprint(check.report.Results("cluster")); !strings.Contains(got, c.want) {
			t.Errorf("%s of %s left: got %s, want %q", c.left, c.life, got, c.want)
		}
	}
}

func TestBackupProblems(t *testing.T) {
	type state = forestall.BackupState
	past, future := time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
	for _, c := range []struct {
		repository bool
		state      state
		want       string
	}{
		{false, state{}, "no backups are configured"},
		{false, state{LastArchived: past}, "[]"},
		{true, state{Due: future}, "no backup is known"},
		{true, state{LastBackup: past, Due: future}, "1 passed"},
		{true, state{LastBackup: past, Due: past}, "overdue"},
		{true, state{LastBackup: past, Due: future, Gap: "3 files"}, "gap"},
		{true, state{LastBackup: past, Due: future, ArchiveError: "exit 1"}, "archiving fails"},
		{true, state{LastBackup: past, Due: future, RepositoryError: "denied"}, "cannot be read"},
	} {
		var check clusterCheck
		check.checkBackupState(forestall.Group{}, forestall.Capabilities{Backups: c.repository}, &c.state)
		if got := fmt.Sprint(check.report.Results("cluster")); !strings.Contains(got, c.want) {
			t.Errorf("%+v: got %s, want %q", c, got, c.want)
		}
	}
}

func TestDatabaseNeedsWatchdogsFencingAndDrills(t *testing.T) {
	store, err := evidence.NewStore(prometheus.NewRegistry())
	if err != nil {
		t.Fatal(err)
	}
	g := forestall.Group{Spec: forestall.GroupSpec{ID: "db", Driver: "postgres", WriterPolicy: forestall.Single, Postgres: new(forestall.PostgresSpec)}}
	members := []forestall.Resource{{Node: "a", Role: forestall.RoleWriter}, {Node: "b", Role: forestall.RoleStandby}}
	run := func(device string) (got string) {
		for _, r := range members {
			store.Connected(r.Node, true, time.Now())
			store.ReportHost(r.Node, forestall.HostReport{Watchdog: forestall.WatchdogCheck{Device: device}})
		}
		check := clusterCheck{Service: &Service{Evidence: store}}
		check.checkDatabaseWatchdog(g, "a")
		check.checkDatabaseWatchdog(g, "b")
		check.checkWriterFencing(g, members)
		check.checkDrills(g, members)
		for _, r := range check.report.Results("cluster") {
			got += fmt.Sprintf("%s %s %s; ", r.Status, r.Check, r.Subject)
		}
		return got
	}
	if got, want := run(""), "warning drills group db; warning fencing group db; warning watchdog nodes a, b; "; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	g.DrilledAt = time.Now()
	store.SetFenceLevels("a", "fence_ipmilan", true, "")
	if got, want := run("/dev/watchdog"), "ok drills cluster; "; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
