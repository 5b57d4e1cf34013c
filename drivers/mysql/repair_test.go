package mysql

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/db/mysqllogin"
)

func TestOnlyDamagedDataIsCopiedAgain(t *testing.T) {
	l := newLab(t)
	a, b := l.primary(), l.node("b")
	b.join(a)
	w := a.acknowledges(a.write(1, 3), 3)
	marker, tablespace := filepath.Join(b.ref.Dir, "data", "original"), filepath.Join(b.ref.Dir, "data", "ibdata1")
	must(t, os.WriteFile(marker, []byte("x"), 0o644))
	fails := func(want forestall.RepairCause) {
		t.Helper()
		_, err := b.try((*Driver).Provision, with(a))
		if cause, _ := drivers.CauseOf(err); cause != want || !exists(marker) {
			t.Fatalf("got cause %q, want %q; the data is in place: %t; error: %v", cause, want, exists(marker), err)
		}
	}
	b.crash()
	must(t, os.Chmod(tablespace, 0))
	fails(forestall.RepairHost)
	must(t, os.Chmod(tablespace, 0o600))
	for _, account := range []string{mysqllogin.User, replicaAccount} {
		a.sql("SET sql_log_bin = 0", "ALTER USER "+account+" ACCOUNT LOCK")
		fails(forestall.RepairConfiguration)
		a.sql("SET sql_log_bin = 0", "ALTER USER "+account+" ACCOUNT UNLOCK")
	}
	a.crash()
	fails(forestall.RepairSource)
	a.do((*Driver).Restart)

	b.crash()
	f, err := os.OpenFile(tablespace, os.O_WRONLY, 0)
	must(t, err)
	defer f.Close()
	_, err = f.WriteAt([]byte(strings.Repeat("damaged!", 1<<19)), 1000)
	must(t, err)
	_, keptAt, _ := strings.Cut(b.join(a), "is kept in ")
	b.hasAll(w)
	b.do((*Driver).Deprovision)
	if !exists(filepath.Join(keptAt, "original")) {
		t.Errorf("the damaged data is not in %q", keptAt)
	}
}

func TestAccountsAreRestoredAfterDumpReplacedThem(t *testing.T) {
	a, b := newLab(t).pair()
	load := func() {
		defer a.pauseAgent()()
		a.sql("SET binlog_format = STATEMENT", "DELETE FROM mysql.db WHERE user LIKE 'forestall%'", "DELETE FROM mysql.tables_priv WHERE user LIKE 'forestall%'",
			"DELETE FROM mysql."+pick("user", "global_priv")+" WHERE user LIKE 'forestall%'", "FLUSH PRIVILEGES",
			"INSERT INTO app.t (id) SELECT -1 - COUNT(*) FROM app.t")
	}
	const accounts = "SELECT COUNT(*) FROM mysql.user WHERE user LIKE 'forestall%'"
	resume := b.pauseAgent()
	load()
	a.expect(accounts, "4")

	b.expect(allRows, "-1")
	script := filepath.Join(b.ref.Dir, "conf", accountScript)
	_, err := newDriver().Reload(t.Context(), b.ref) // a restarted agent has no open session
	contains(t, err, script)
	text, err := os.ReadFile(script)
	must(t, err)
	b.sql(strings.Split(strings.TrimSuffix(string(text), ";\n"), ";\n")...)
	_, err = newDriver().Reload(t.Context(), b.ref)
	must(t, err)
	resume()
	b.join(a)
	w := a.acknowledges(a.write(1, 3), 3)

	resume = b.pauseAgent() // both servers now stop before an agent has noticed
	load()
	a.crash()
	b.expect(accounts, "0")
	b.crash()
	resume()
	b.promote()
	if message := a.join(b); strings.Contains(message, "copy") {
		t.Errorf("the former primary did not simply rejoin: %s", message)
	}
	b.acknowledges(b.write(1, 3), 3)
	b.hasAll(w)
}

// pool starts clients that keep their connections after an error, and reconnect at once if they lose them.
func (n *node) pool(size int) (_ *writers, stop func()) {
	ctx, cancel := context.WithCancel(n.t.Context())
	w, login := new(writers), mysqllogin.Login{Address: n.address, User: "pool", Password: "pool"}
	login.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		defer time.Sleep(80 * time.Millisecond) // simulated network latency, during which a client occupies the reserved connection
		return new(net.Dialer).DialContext(ctx, network, address)
	}
	for range size {
		w.Go(func() {
			for owned.Sleep(ctx, 50*time.Millisecond) == nil {
				c, err := mysqllogin.Open(ctx, login)
				if err != nil {
					continue
				}
				for owned.Sleep(ctx, 50*time.Millisecond) == nil && c.Usable(ctx) {
					if c.Exec(ctx, "INSERT INTO app.t (id) VALUES (?)", lastID.Add(1)) == nil {
						w.count.Add(1)
					}
				}
				c.Close()
			}
		})
	}
	stop = sync.OnceFunc(func() { cancel(); w.Wait() })
	n.t.Cleanup(stop)
	return w, stop
}

func TestStandbyConnectsDespitePoolLargerThanMaxConnections(t *testing.T) {
	l := newLab(t)
	a, b := l.pair()
	c := l.node("c")
	c.join(a)
	c.crash()
	a.sql("CREATE USER pool IDENTIFIED BY 'pool'", "GRANT ALL ON app.* TO pool", "SET GLOBAL max_connections = 30")
	for _, reserved := range []bool{true, false} {
		if !reserved { // as in an older or an adopted group
			a.sql("SET GLOBAL max_user_connections = 1000")
		}
		_, err := a.reload()
		must(t, err)
		b.crash()
		w, stop := a.pool(45)
		time.Sleep(time.Second) // the pool takes every connection that it can get
		b.join(a)
		a.acknowledges(w, 100)
		if !reserved { // commits do not wait now, and the pool keeps its connections
			c.join(a)
			a.waitFor(c)
			c.expect("SELECT @@max_connections", "30")
		}
		stop()
	}
	a.expect("SELECT @@max_connections", "30")

	// Readers must not keep the writers out of a promoted standby.
	reader := mysqllogin.Login{Address: c.address, User: "pool", Password: "pool"}
	for conn, err := mysqllogin.Open(t.Context(), reader); err == nil; conn, err = mysqllogin.Open(t.Context(), reader) {
		t.Cleanup(conn.Close)
	}
	a.crash()
	c.promote()
	for range 10 {
		c.eventually(func() string {
			conn, err := mysqllogin.Open(t.Context(), reader)
			if err == nil {
				t.Cleanup(conn.Close)
			}
			return unless(err == nil, "log in to the new primary: %v", err)
		})
	}
}

func TestStandbyWithoutPurgedTransactionsIsNoCandidate(t *testing.T) {
	if isMariaDB() {
		t.Skip("only MySQL has gtid_purged")
	}
	l := newLab(t)
	a, b := l.pair()
	load, _ := a.session("SET sql_log_bin = 0", "SET GLOBAL gtid_purged = '+11111111-1111-1111-1111-111111111111:1-102'", "INSERT INTO app.t (id) VALUES (-1)")
	lacks := func(o forestall.Observed) bool {
		return !o.Ready && strings.Contains(o.ReadyWhy, ":1-102") && !o.Data.Replayed.Known()
	}
	b.until("reports what it lacks", lacks)
	if o, err := newDriver().Monitor(t.Context(), b.ref); err != nil || !lacks(o) {
		t.Errorf("after a restart of the agent: %+v, %v", o, err)
	}
	c := l.node("c")
	finishLoad := sync.OnceFunc(func() {
		must(t, load.Exec(t.Context(), "INSERT INTO app.t (id) VALUES (-2)"))
		load.Close()
	})
	c.do((*Driver).Provision, with(a), whileAwaitingLoad(finishLoad), func(r *drivers.Ref) { r.From = b.address })
	finishLoad()
	b.join(a)
	for _, n := range []*node{b, c} {
		n.expect(allRows, "-2,-1")
	}

	// The server rejects the GTIDs of its own dump, so operators remove that statement.
	a.sql("SET @MYSQLDUMP_TEMP_LOG_BIN = @@SESSION.SQL_LOG_BIN", "SET @@SESSION.SQL_LOG_BIN= 0", "INSERT INTO app.t (id) VALUES (-3)",
		"SET @@SESSION.SQL_LOG_BIN = @MYSQLDUMP_TEMP_LOG_BIN")
	b.until("needs a copy", func(o forestall.Observed) bool { return strings.Contains(o.ReadyWhy, "in no binary log") })
	b.join(a)
	b.expect(allRows, "-3,-2,-1")
}
