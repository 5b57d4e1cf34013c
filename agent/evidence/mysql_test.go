package evidence_test

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/agent/evidence"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/testkit/mysqltest"
	"github.com/forestall/forestall/internal/testkit/testdisk"
)

func newMySQLFixture(t *testing.T, s *mysqltest.Server) *databaseFixture {
	spec := forestall.GroupSpec{ID: "orders", Kind: forestall.Database, Driver: "mysql", MySQL: &forestall.MySQLSpec{PasswordFile: s.PasswordFile}}.WithDefaults()
	w := sampleDatabase(t, spec, s.Dir, s.Address)
	w.target.Log = s.Log
	return w
}

// await samples until a series is reported.
func (w *databaseFixture) await(t *testing.T, series string) {
	t.Helper()
	for end := time.Now().Add(time.Minute); w.sample(series).Series == ""; time.Sleep(20 * time.Millisecond) {
		if w.second(t); time.Now().After(end) {
			t.Fatalf("no %s in %+v", series, w.collect.Watched())
		}
	}
}

func TestMySQLScoreRisesOnlyBeforeLimits(t *testing.T) {
	logs := testdisk.Mount(t, filepath.Join(t.TempDir(), "logs"), 128)
	s := mysqltest.New(t, "--log-bin="+logs.Dir+"/binlog", "--max-connections=60", "--loose-log-error-verbosity=3")
	s.SQL(t, "CREATE TABLE app.t (id int AUTO_INCREMENT KEY, n int, b longblob)", "INSERT INTO app.t VALUES (1, 0, ''), (2, 0, '')",
		"CREATE TABLE forestall.standby (resource text, binlog text)", "INSERT INTO forestall.standby VALUES ('db-2', 'binlog.000001')")
	update := func(t *testing.T, times int) {
		s.SQL(t, slices.Repeat([]string{"UPDATE app.t SET n = n + 1 WHERE id = 1"}, times)...)
	}
	write := func(t *testing.T, kib int) { // the binary log gets the old and the new row
		s.SQL(t, fmt.Sprintf("UPDATE app.t SET n = n + 1, b = repeat('x', %d) WHERE id = 2", kib<<9))
	}

	t.Run("healthy busy server", func(t *testing.T) {
		w := newMySQLFixture(t, s)
		for i := range 180 {
			update(t, 10+i*7%20)
			s.Session(t, "INSERT INTO app.t (n) VALUES (1)").Close()
			if score := w.second(t); score.Percent >= 20 || w.sample("log.errors").Value > 0 {
				t.Fatalf("second %d: %+v", i, score)
			}
		}
		t.Logf("the score was at most %g", w.top)
	})
	t.Run("auto-increment column", func(t *testing.T) {
		const series = "auto_increment.app.orders.id"
		s.SQL(t, "CREATE TABLE app.orders (id int AUTO_INCREMENT KEY) AUTO_INCREMENT = 2147000000")
		defer s.SQL(t, "DROP TABLE app.orders")
		w := newMySQLFixture(t, s)
		w.await(t, series)
		w.until(t, series, forestall.CauseWorkload, func(i int) {
			s.SQL(t, fmt.Sprintf("INSERT INTO app.orders VALUES (%d)", 2147000000+2000*i))
			time.Sleep(10 * time.Millisecond) // the column is read in the background
		})
		if all := w.detect.Forecasts(w.at); !slices.ContainsFunc(all, func(f evidence.Forecast) bool { return strings.Contains(f.Reason, "column app.orders.id") }) {
			t.Errorf("no forecast names the column: %+v", all)
		}
	})
	t.Run("history list", func(t *testing.T) {
		s.SQL(t, "SET GLOBAL innodb_max_purge_lag = 12000")
		defer s.SQL(t, "SET GLOBAL innodb_max_purge_lag = 0")
		s.Session(t, "START TRANSACTION WITH CONSISTENT SNAPSHOT")
		newMySQLFixture(t, s).until(t, "undo.history", forestall.CauseWorkload, func(int) { update(t, 150) })
	})
	t.Run("connection leak", func(t *testing.T) {
		newMySQLFixture(t, s).until(t, "connections.used", forestall.CauseWorkload, func(int) { s.Session(t) })
	})
	t.Run("a standby that falls behind", func(t *testing.T) {
		standby := s.Standby(t)
		file := s.SQL(t, "SHOW BINARY LOGS")
		standby.SQL(t, fmt.Sprintf("SELECT master_pos_wait('%s', %s, 60)", file["log_name"], file["file_size"]), "LOCK TABLES app.t READ")
		w := newMySQLFixture(t, standby)
		w.target.Spec.MySQL.MaxLag = 1 << 20
		w.until(t, "lag.bytes", forestall.CauseHost, func(int) { write(t, 16); time.Sleep(10 * time.Millisecond) })
	})
	t.Run("binary logs retained for a standby", func(t *testing.T) {
		s.SQL(t, "FLUSH BINARY LOGS", "FLUSH BINARY LOGS", "UPDATE forestall.standby SET binlog = 'binlog.000002'")
		defer s.SQL(t, "DELETE FROM forestall.standby")
		w := newMySQLFixture(t, s)
		w.target.Spec.MySQL.MaxRetainedBinlog = 1 << 20
		w.until(t, "binlog.retention", forestall.CauseWorkload, func(int) { write(t, 16) })
	})
	t.Run("binary log disk fills up", func(t *testing.T) {
		newMySQLFixture(t, s).until(t, "disk.binlog_used", forestall.CauseHost, func(int) { write(t, 1500) })
	})
}
