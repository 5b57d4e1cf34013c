package dbstats

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/db/mysqllogin"
	"github.com/forestall/forestall/internal/testkit/mysqltest"
)

// mysqlSampler queries a server on a clock that advances by a minute per query.
type mysqlSampler struct {
	*mysql
	tb    testing.TB
	spec  forestall.GroupSpec
	dir   string
	clock time.Time
}

func sampleMySQL(tb testing.TB, s *mysqltest.Server) *mysqlSampler {
	spec := forestall.GroupSpec{Driver: "mysql", MySQL: &forestall.MySQLSpec{PasswordFile: s.PasswordFile}}.WithDefaults()
	m := &mysqlSampler{New(spec, s.Address).(*mysql), tb, spec, s.Dir, time.Now()}
	tb.Cleanup(m.Close)
	return m
}

func (m *mysqlSampler) until(done func(Report) bool) Report {
	m.tb.Helper()
	// InnoDB refreshes innodb_trx only if it was not read for 100 ms.
	for end := time.Now().Add(20 * time.Second); ; time.Sleep(110 * time.Millisecond) {
		m.clock = m.clock.Add(time.Minute)
		err := m.Query(m.tb.Context(), m.clock)
		if r := m.Report(m.spec, m.dir); err == nil && done(r) {
			return r
		} else if time.Now().After(end) {
			m.tb.Fatalf("timed out with error %v and %+v", err, r)
		}
	}
}

func (m *mysqlSampler) untilNoted(series, text string) Report {
	m.tb.Helper()
	return m.until(func(r Report) bool { return strings.Contains(noted(r, series), text) })
}

// blocked runs a statement in the background until the test ends, and waits for its session's state.
func blocked(t *testing.T, s *mysqltest.Server, statement, state string) {
	conn := s.Session(t)
	var running sync.WaitGroup
	running.Go(func() { _ = conn.Exec(t.Context(), statement) })
	t.Cleanup(running.Wait)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	for s.SQL(t, "SELECT 1 FROM information_schema.processlist WHERE info = '"+statement+"' AND state LIKE '%"+state+"%'") == nil {
		if time.Sleep(10 * time.Millisecond); ctx.Err() != nil {
			t.Fatalf("%s did not reach the state %q", statement, state)
		}
	}
}

func TestMySQLTelemetry(t *testing.T) {
	s := mysqltest.New(t, "--default-time-zone=+09:00")
	s.SQL(t, "CREATE TABLE app.t (n int)", "INSERT INTO app.t VALUES (0)")

	t.Run("auto-increment columns", func(t *testing.T) {
		m := sampleMySQL(t, s)
		m.untilNoted(seriesAutoIncrement, "no table has")
		s.SQL(t, "CREATE TABLE app.a (id int AUTO_INCREMENT KEY) AUTO_INCREMENT = 2000000000", "CREATE VIEW app.v AS SELECT * FROM app.a",
			"CREATE TABLE app.b (id tinyint unsigned AUTO_INCREMENT KEY)", "INSERT INTO app.b VALUES (255)",
			"CREATE TABLE app.`It's ü?` (id bigint unsigned AUTO_INCREMENT KEY) AUTO_INCREMENT = 10000000000000000000")
		r := m.untilNoted(seriesAutoIncrement, "columns: 3")
		a, b := find(t, r.Samples, "auto_increment.app.a.id"), find(t, r.Samples, "auto_increment.app.b.id")
		if a.Value != 2e9 || a.Limit != 1<<31-1 || a.Subject != "auto-increment column app.a.id" || b.Value != 255 || b.Limit != 255 || len(m.columns.reported) != 3 {
			t.Errorf("%+v", r)
		}
		s.SQL(t, "INSERT INTO app.a VALUES ()")
		m.until(func(r Report) bool { return values(r.Samples)[a.Series] == 2e9+1 })
		s.SQL(t, "ALTER TABLE app.a MODIFY id bigint AUTO_INCREMENT", "DROP TABLE app.b", "ALTER TABLE app.`It's ü?` MODIFY id int")
		m.until(func(Report) bool { return len(m.columns.reported) == 0 })
	})
	t.Run("a locked table does not hide others", func(t *testing.T) {
		s.SQL(t, "CREATE TABLE app.c (id tinyint AUTO_INCREMENT KEY) AUTO_INCREMENT = 99", "CREATE TABLE app.d LIKE app.c", "CREATE TABLE app.e LIKE app.c")
		s.Session(t, "LOCK TABLES app.e WRITE")
		blocked(t, s, "DROP TABLE app.d, app.e", "metadata lock") // holds an exclusive lock on app.d
		sampleMySQL(t, s).untilNoted("auto_increment.app.c.id", "tinyint column app.c.id")
	})
	t.Run("history list", func(t *testing.T) {
		m := sampleMySQL(t, s)
		reader, _ := s.Session(t, "START TRANSACTION WITH CONSISTENT SNAPSHOT").Row(t.Context(), "SELECT connection_id() AS id")
		for range 300 {
			s.SQL(t, "UPDATE app.t SET n = n + 1")
		}
		m.until(func(r Report) bool {
			return values(r.Samples)[seriesHistory] >= 300 && m.last.oldest["id"] == reader["id"] && m.last.oldest.Int("age")/600 == 0
		})
		m.last.oldest["age"] = "600"
		if got := find(t, m.Report(m.spec, m.dir).Samples, seriesHistory); !strings.Contains(got.Subject, "connection "+reader["id"]) {
			t.Errorf("the oldest transaction is not named: %+v", got)
		}
	})
	t.Run("at max_connections", func(t *testing.T) {
		m := sampleMySQL(t, s)
		m.untilNoted(seriesClients, "max_connections")
		for range 10 {
			s.Session(t)
		}
		s.SQL(t, "SET GLOBAL max_connections = 10")
		defer s.SQL(t, "SET GLOBAL max_connections = 100")
		if got := find(t, m.untilNoted(seriesAutoIncrement, "close to max_connections").Samples, seriesClients); got.Value < 12 || got.Limit != 10 {
			t.Errorf("%+v", got)
		}
	})
	t.Run("retained binary logs", func(t *testing.T) {
		m := sampleMySQL(t, s)
		m.untilNoted(seriesRetention, "cannot read forestall.standby")
		s.SQL(t, "CREATE TABLE forestall.standby (resource text, binlog text)", "INSERT INTO forestall.standby VALUES ('db-2', 'binlog.000001')", "FLUSH BINARY LOGS")
		m.until(func(r Report) bool { return values(r.Samples)[seriesRetention] > 0 })
		s.Session(t, "LOCK TABLES forestall.standby WRITE")
		m.untilNoted(seriesRetention, "cannot read forestall.standby")
	})
	t.Run("relay log", func(t *testing.T) {
		standby := s.Standby(t)
		m := sampleMySQL(t, standby)
		caughtUp := func(r Report) bool {
			return m.last.replica["relay_source_log_file"] == "binlog.000002" && values(r.Samples)["lag.bytes"]+values(r.Samples)[seriesApplyTime] == 0
		}
		s.SQL(t, "UPDATE app.t SET n = n + 1")
		m.until(caughtUp)
		lock := standby.Session(t, "LOCK TABLES app.t READ")
		s.SQL(t, "UPDATE app.t SET n = n + 1")
		m.until(func(r Report) bool { return values(r.Samples)[seriesApplyTime] >= 60 })
		m.spec.Standbys = []forestall.StandbyRule{{Delay: forestall.Duration(time.Hour)}}
		m.spec.MySQL.Settings = map[string]string{"source_delay": "3600"}
		if r := m.untilNoted(seriesApplyTime, "delayed"); values(r.Samples)["lag.bytes"] > 0 {
			t.Errorf("a delayed standby reports lag: %+v", r)
		}
		m.spec.MySQL.Settings = nil
		lock.Close()
		m.until(caughtUp)
	})
	t.Run("while commits wait for a standby", func(t *testing.T) {
		enable := "SET GLOBAL rpl_semi_sync_source_timeout = 1000000, GLOBAL rpl_semi_sync_source_wait_point = AFTER_SYNC, GLOBAL rpl_semi_sync_source_enabled = 1"
		if s.MariaDB {
			enable = strings.ReplaceAll(enable, "source", "master")
		}
		s.SQL(t, enable)
		blocked(t, s, "INSERT INTO app.c VALUES (100)", "semi-sync")
		blocked(t, s, "INSERT INTO app.c VALUES (101)", "commit")
		sampleMySQL(t, s).until(func(r Report) bool { return values(r.Samples)["auto_increment.app.c.id"] == 102 })
	})
}

func TestBinaryLogRetentionCountsFilesAfterOldestNeeded(t *testing.T) {
	base := filepath.Join(t.TempDir(), "bin.log")
	for suffix, size := range map[string]int{".999999": 100, ".1000000": 100, ".1000001": 4} {
		if os.WriteFile(base+suffix, make([]byte, size), 0o600) != nil || os.Chtimes(base+suffix, noon, noon) != nil {
			t.Fatal("cannot create", suffix)
		}
	}
	for name, c := range map[string]struct {
		file, expiry string
		limit        forestall.Bytes
		want         float64
		note         string
	}{
		"current file": {"1000001", "1", 10, 0, ""},
		"just rotated": {"1000000", "1", 500, 0.01, ""},
		"at the limit": {"999999", "1", 204, 1, ""},
		"beyond it":    {"999999", "3600", 203, 0, "13:00 UTC"},
		"expiry off":   {"999999", "0", 10, 0, "is purged"},
		"purged":       {"000001", "1", 400, 0, "no such file"},
		"invalid":      {"index", "1", 400, 0, "not the name"},
	} {
		var out sink
		s := mysqlState{server: mysqllogin.Row{"binlog": base, "expiry": c.expiry}, standbys: []mysqllogin.Row{{"resource": "db-2", "binlog": "bin.log." + c.file}}}
		s.reportRetention(c.limit, &out)
		note := noted(Report{Watched: out.watched}, seriesRetention+".db-2")
		if got := find(t, out.samples, seriesRetention); got.Value/got.Limit != c.want || !strings.Contains(note, c.note) || c.note == "" && note != "" {
			t.Errorf("%s: %+v", name, out)
		}
	}
}

func TestApplyTimeUsesSpeedUnderBacklog(t *testing.T) {
	var a applier
	for i, c := range []struct {
		file              string
		position, backlog int64
		want              float64
	}{{"1", 0, 0, 0}, {"1", 1, 1000, 0}, {"1", 101, 900, 9}, {"1", 101, 900, 10}, {"2", 4, 500, 5}, {"2", 504, 0, 0}, {"2", 504, 0, 0}} {
		if got := a.observe(c.file, c.position, c.backlog, noon.Add(time.Duration(i)*time.Second)); got != c.want {
			t.Errorf("second %d: got %g, want %g", i, got, c.want)
		}
	}
}

func BenchmarkAutoIncrementScan(b *testing.B) {
	const tables = 2000
	s := mysqltest.New(b, "--innodb-file-per-table=0")
	for i := range tables {
		s.SQL(b, fmt.Sprintf("CREATE TABLE app.t%d (id int AUTO_INCREMENT KEY, a text, b int) AUTO_INCREMENT = 5", i))
	}
	for b.Loop() {
		sampleMySQL(b, s).untilNoted(seriesAutoIncrement, fmt.Sprint("columns: ", tables))
	}
}
