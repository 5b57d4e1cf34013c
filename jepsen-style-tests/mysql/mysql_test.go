//go:build smoke

package mysql

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/forestall/forestall/internal/db/mysqllogin"
	"github.com/forestall/forestall/internal/testkit/history"
	"github.com/forestall/forestall/jepsen-style-tests/lan"
)

// plannedPause bounds the pause of a switchover on a busy machine.
const plannedPause = 15 * time.Second

func TestSwitchoverFailoverAndRejoin(t *testing.T) {
	g := newSite(t).newGroup(t, "pair", 2)
	g.start(degrade)
	check(t, g.operate("switchover"))
	g.awaitWrites(g.nodes[1])
	g.awaitProtected()
	check(t, g.nodes[1].LosePower())
	g.awaitWrites(g.nodes[0])
	g.powerOn(g.nodes[1])
	g.verify()
}

type situation struct {
	name   string // also the group's ID
	copies int
	run    func(*testing.T, *group)
}

// test runs the situation on a cluster of its own.
func (c situation) test(t *testing.T) {
	if testing.Short() {
		t.Skip("takes minutes")
	}
	g := newSite(t).newGroup(t, c.name, c.copies)
	c.run(t, g)
	g.verify()
}

// runSituations runs the situations in parallel, because they mostly wait.
func runSituations(t *testing.T, all []situation) {
	for _, c := range all {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			c.test(t)
		})
	}
}

func TestHostFaults(t *testing.T) {
	runSituations(t, []situation{
		{"applier", 2, blockedApplier},
		{"relay-log", 2, blockedApplierAndRestart},
		{"unflushed", 2, unflushedRelayLog},
		{"diverged", 2, unacknowledgedTransaction},
		{"recovered", 2, transactionVisibleAfterCrash},
		{"deleted", 2, deletedDataFiles},
		{"shutdown", 2, shutdownWithoutStandby},
		{"partition", 3, partitionedPrimary},
		{"backup", 3, failoverDuringBackup},
		{"broken", 3, failoverWithFailedApplier},
	})
}

func TestReplicationFaults(t *testing.T) {
	// It runs alone, because all simulated hosts report the machine's memory. Other groups would degrade its standby.
	t.Run("disk", situation{"disk", 2, fillingBinlogDisk}.test)
	runSituations(t, []situation{
		{"errant", 3, errantTransaction},
		{"writers", 3, longAndPrivilegedWrites},
		{"full", 3, switchoverWithFullStandby},
		{"purged", 2, purgedBinlogs},
		{"topology", 4, readsAndStandbyOptions},
	})
}

// losePrimaryBehindLock leaves acknowledged rows only in the standby's relay log.
func losePrimaryBehindLock(t *testing.T, g *group) {
	g.start(degrade)
	g.until(failoverTime, "the standby has the table", func(ctx context.Context) error {
		return g.root(g.nodes[1]).Exec(ctx, "LOCK TABLES history.writes READ")
	})
	for range 3 {
		g.awaitWrites(g.nodes[0])
	}
	check(t, g.nodes[0].LosePower())
}

func blockedApplier(t *testing.T, g *group) {
	losePrimaryBehindLock(t, g)
	g.awaitWrites(g.nodes[1])
	g.powerOn(g.nodes[0])
}

// unflushedRelayLog loses both hosts while acknowledged rows are only in the standby's page cache.
func unflushedRelayLog(t *testing.T, g *group) {
	g.start(degrade)
	g.shows("durability: standbys acknowledge before they flush")
	g.sql(g.nodes[1], "LOCK TABLES history.writes READ")
	g.awaitWrites(g.nodes[0])
	check(t, errors.Join(g.nodes[1].LosePower(), g.nodes[0].LosePower()))
	since := g.rows.Now()
	g.powerOn(g.nodes[1])
	g.shows("may have lost commits", "UNPROTECTED")
	time.Sleep(30 * time.Second)
	if t.Log(g.describe()); len(g.acknowledged(since)) > 0 {
		t.Error("the standby was promoted")
	}
	g.powerOn(g.nodes[0])
}

func blockedApplierAndRestart(t *testing.T, g *group) {
	g.settings = `sync_relay_log: "1"`
	losePrimaryBehindLock(t, g)
	check(t, g.nodes[1].LosePower())
	g.powerOn(g.nodes[1])
	g.awaitWrites(g.nodes[1])
	g.powerOn(g.nodes[0])
}

// failOverPastPreferred loses the primary when both standbys have received everything. The second must be promoted.
func (g *group) failOverPastPreferred() {
	check(g.t, g.nodes[0].LosePower())
	g.writeAs(history.Role)
	g.awaitWrites(g.nodes[2])
	g.powerOn(g.nodes[0])
}

func failoverDuringBackup(t *testing.T, g *group) {
	g.start("", "priority: 10")
	g.until(copyTime, "a drill has passed", func(context.Context) error { return g.operate("drill") })
	backup := g.root(g.nodes[1])
	for _, statement := range []string{"STOP REPLICA SQL_THREAD", "FLUSH NO_WRITE_TO_BINLOG TABLES WITH READ LOCK", "DO SLEEP(25)"} {
		check(t, backup.Exec(t.Context(), statement))
	}
	g.stopClients()
	check(t, backup.Exec(t.Context(), "DO SLEEP(2)"))
	g.failOverPastPreferred()
	backup.Close() // on MySQL, its lock survives the rejoin
}

func failoverWithFailedApplier(t *testing.T, g *group) {
	const conflict = "INSERT INTO history.writes VALUES ('conflict', 0, 0, 0)"
	g.start(degrade, "priority: 10")
	g.stopClients()
	g.sql(g.nodes[1], "SET sql_log_bin = 0 /*!80000 , GLOBAL super_read_only = OFF */", conflict)
	g.sql(g.nodes[0], conflict)
	standby := g.root(g.nodes[1])
	g.until(failoverTime, "the applier has failed", func(ctx context.Context) error {
		status, err := standby.ReplicaStatus(ctx)
		if check(t, err); status["last_sql_error"] == "" {
			return errors.New("it reports no error")
		}
		return nil
	})
	g.failOverPastPreferred()
}

// unacknowledgedTransaction crashes a primary that has logged a transaction which no standby has.
func unacknowledgedTransaction(t *testing.T, g *group) {
	g.start(degrade)
	primary, standby := g.nodes[0], g.nodes[1]
	// Rows that were in transit may have arrived, and would block all later commits.
	g.stopClients()
	heal := g.cut(primary, standby.Port)
	ctx, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
	defer cancel()
	if err := g.root(primary).Exec(ctx, "INSERT INTO history.writes VALUES ('unacknowledged', 0, 0, 0)"); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("the commit did not wait for the standby: %v", err)
	}
	check(t, primary.LosePower())
	heal()
	g.writeAs(history.Role)
	g.awaitWrites(standby)
	g.powerOn(primary)
	g.awaitProtected()
	if err := primary.saved("unacknowledged"); err != nil {
		t.Error(err)
	}
}

// transactionVisibleAfterCrash loses a restarted primary after a client has read a row that no standby has.
func transactionVisibleAfterCrash(t *testing.T, g *group) {
	g.oneMember = true
	g.create("")
	primary, standby := g.nodes[0], g.nodes[1]
	heal := g.cut(primary, standby.Port)
	ctx, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
	defer cancel()
	if err := g.root(primary).Exec(ctx, "INSERT INTO history.writes VALUES ('recovered', 0, 0, 0)"); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("the commit did not wait for the standby: %v", err)
	}
	epoch := g.state().GetEpoch()
	g.killServer(primary)
	g.until(failoverTime, "the primary has restarted", func(context.Context) error {
		if state := g.state(); state.GetEpoch() == epoch || state.GetOperation() != "" {
			return errors.New("not yet")
		}
		return nil
	})
	const count = "SELECT COUNT(*) AS n FROM history.writes WHERE run = 'recovered'"
	if g.sql(primary, count).Int("n") != 1 {
		t.Fatal("the crash recovery did not commit the row")
	}
	check(t, primary.LosePower())
	heal()
	epoch = g.state().GetEpoch()
	if time.Sleep(30 * time.Second); g.state().GetEpoch() != epoch {
		t.Fatal("the standby was promoted without the row")
	}
	g.powerOn(primary)
	g.awaitProtected()
	g.writeAs(history.Role)
	g.awaitWrites(primary)
}

// deletedDataFiles empties the data directory of the running primary.
func deletedDataFiles(t *testing.T, g *group) {
	g.start(degrade)
	files, _ := filepath.Glob(g.nodes[0].Path("resources", g.copyOn(g.nodes[0]).GetId(), "data/*"))
	for _, file := range files {
		check(t, os.RemoveAll(file))
	}
	g.awaitWrites(g.nodes[1])
}

// shutdownWithoutStandby shuts a strict primary's host down while commits wait for the standby.
func shutdownWithoutStandby(t *testing.T, g *group) {
	g.oneMember = true
	g.create("")
	primary, standby := g.nodes[0], g.nodes[1]
	for _, address := range []string{g.front, g.copyOn(primary).GetAddress()} { // these clients outwait the shutdown
		g.write(history.Role, address, history.Client{Rate: 3, Connections: 4, Timeout: 3 * time.Minute})
	}
	g.awaitWrites(primary)
	check(t, standby.LosePower())
	since := g.rows.Now()
	time.Sleep(time.Minute)

	// systemd stops forestall-shutdown.service, and later sends SIGTERM to all remaining processes.
	out, err := runOn(primary.Host, g.Command("forestall-agent", "shutdown", "-config", primary.Home+".yaml", "-timeout", "80s"))
	t.Log(out, err)
	remaining, err := primary.Processes()
	check(t, errors.Join(err, remaining.Signal(syscall.SIGTERM)))
	time.Sleep(5 * time.Second)
	check(t, primary.Crash())
	if writes := g.acknowledged(since); len(writes) > 0 {
		t.Errorf("%d commits succeeded without a standby, the first after %v", len(writes), writes[0].Ended-since)
	}
	g.powerOn(primary)
	g.powerOn(standby)
}

// partitionedPrimary isolates the primary from everything but its direct clients.
func partitionedPrimary(t *testing.T, g *group) {
	g.start("")
	primary := g.nodes[0]
	g.addAdmin()
	g.write("admin", g.copyOn(primary).GetAddress(), history.Client{Rate: 5, Connections: 2, Timeout: 30 * time.Second})
	g.awaitWrites(primary)
	var ports []int
	for port := range lan.Ports {
		if port != g.clients.Port {
			ports = append(ports, port)
		}
	}
	heal := g.cut(primary, ports...)
	since := g.rows.Now()
	g.awaitWrites(g.nodes[1:]...)
	heal()
	g.awaitProtected()
	g.awaitWrites(g.nodes[1:]...)
	if slices.ContainsFunc(g.acknowledged(since), primary.acknowledged) {
		t.Error("the former primary acknowledged a write")
	}
}

// addAdmin creates an account to which read_only does not apply.
func (g *group) addAdmin() {
	g.sql(g.nodes[0], "CREATE USER admin", "GRANT ALL ON *.* TO admin")
	time.Sleep(5 * time.Second) // the standbys' agents must notice the account
}

// errantTransaction logs a transaction on the preferred standby.
func errantTransaction(t *testing.T, g *group) {
	g.start("", "priority: 10")
	errant := g.nodes[1]
	row := g.sql(errant, "SET @unused = 0 /*!80000 , GLOBAL super_read_only = OFF */", "CREATE DATABASE errant",
		"SELECT /*M! @@last_gtid */ /*!80000 CONCAT(@@server_uuid, ':1') */ AS gtid")
	if row["gtid"] == "" {
		t.Fatal("the statement was not logged")
	}
	g.until(failoverTime, "the GTID "+row["gtid"]+" is reported", func(context.Context) error {
		if events, _ := g.cli("events", "--group", g.id); !strings.Contains(g.describe()+events, row["gtid"]) {
			return errors.New("it is in neither the description nor the events")
		}
		return nil
	})
	check(t, g.operate("switchover"))
	if g.awaitWrites(g.nodes[1:]...) == errant { // correct only after a new copy
		check(t, errant.saved("CREATE DATABASE errant"))
	}
	g.until(copyTime, "the transaction is saved", func(context.Context) error { return errant.saved("CREATE DATABASE errant") })
}

// longAndPrivilegedWrites orders one switchover during a long write, and one under a privileged writer.
func longAndPrivilegedWrites(t *testing.T, g *group) {
	g.start("")
	g.addAdmin()
	since, long := g.rows.Now(), make(chan error, 1)
	go func() {
		_, err := queryRow(t.Context(), mysqllogin.Login{Address: g.front, User: history.Role, Dial: g.clients.Dial},
			"INSERT INTO history.writes VALUES ('long', 0, 1, 0), ('long', 0, 2, SLEEP(25))")
		long <- err
	}()
	g.awaitWrites(g.nodes[0])
	g.until(failoverTime, "the write counts as long", func(context.Context) error {
		if g.sql(g.nodes[0], "SELECT COUNT(*) AS n FROM information_schema.processlist WHERE info LIKE 'INSERT%SLEEP%' AND time >= 2").Int("n") == 0 {
			return errors.New("it is younger than 2 s")
		}
		return nil
	})
	rejected, expected := g.operate("switchover"), g.nodes[1:]
	if rejected != nil {
		expected = g.nodes[:1]
	}
	primary, failed := g.awaitWrites(expected...), <-long
	t.Logf("switchover: %v; long write: %v", rejected, failed)
	if rejected != nil && failed != nil {
		t.Error("a rejected switchover ended the long write")
	}
	if failed == nil && g.sql(primary, "SELECT COUNT(*) AS n FROM history.writes WHERE run = 'long'").Int("n") != 2 {
		t.Error("the long write was acknowledged and lost")
	}

	g.awaitProtected()
	g.writeAs("admin")
	g.awaitWrites(primary)
	check(t, g.operate("switchover"))
	g.awaitWrites(slices.DeleteFunc(slices.Clone(g.nodes), func(n node) bool { return n == primary })...)
	g.pausedAtMost(plannedPause, since)
}

// fillingBinlogDisk fills a disk that has only the binary logs, at a rate that exhausts it in five minutes.
func fillingBinlogDisk(t *testing.T, g *group) {
	const full = 5 * time.Minute
	primary, dir := g.nodes[0], g.dir+"/binlogs"
	for _, n := range g.nodes {
		_, err := runOn(n.Host, exec.Command("sh", "-ec", `mkdir -p "$1"; mkfs.ext4 -q -m 0 "$0" 1G; mount -o loop "$0" "$1"`, n.Home+"/binlogs.img", dir))
		check(t, err)
	}
	g.start(degrade + ", binlog_dir: " + dir)
	// A predictive move requires a drill. An automatic one may be running already.
	g.until(copyTime, "a drill has passed", func(context.Context) error { return g.operate("drill") })
	f, err := os.Create(primary.Path("../binlogs/filler"))
	check(t, err)
	defer f.Close()
	var disk unix.Statfs_t
	check(t, unix.Fstatfs(int(f.Fd()), &disk))
	since := g.rows.Now()
	g.until(full*95/100, "the group has moved before the disk is full", func(context.Context) error {
		check(t, unix.Fallocate(int(f.Fd()), 0, 0, 1+int64(disk.Bavail)*disk.Bsize*(g.rows.Now()-since).Milliseconds()/full.Milliseconds()))
		if !slices.ContainsFunc(g.acknowledged(since), g.nodes[1].acknowledged) {
			return errors.New("the standby has acknowledged no write")
		}
		return nil
	})
	g.awaitWrites(g.nodes[1])
	g.pausedAtMost(plannedPause, since)
	check(t, f.Truncate(0))
}

// switchoverWithFullStandby needs the former primary's rejoin, which follows that of a standby with a full disk.
func switchoverWithFullStandby(t *testing.T, g *group) {
	g.start("", "priority: 10")
	g.until(copyTime, "a drill has passed", func(context.Context) error { return g.operate("drill") })
	since := g.rows.Now()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	filled := make(chan error, 1)
	go func() { // it also takes the space that the agent and the server free
		var err error
		for ; ctx.Err() == nil && err == nil; time.Sleep(10 * time.Millisecond) {
			err = g.nodes[2].Fill()
		}
		filled <- err
	}()
	g.awaitWrites(g.nodes[0])
	check(t, g.operate("switchover"))
	g.awaitWrites(g.nodes[1])
	g.pausedAtMost(2*plannedPause, since)
	stop()
	check(t, errors.Join(<-filled, g.nodes[2].Free()))
}

// purgedBinlogs purges the binary logs that a stopped standby needs.
func purgedBinlogs(t *testing.T, g *group) {
	g.start(degrade)
	primary, standby := g.nodes[0], g.nodes[1]
	check(t, standby.LosePower())
	g.awaitWrites(primary)
	c := g.root(primary)
	check(t, c.Exec(t.Context(), "FLUSH BINARY LOGS"))
	g.until(failoverTime, "only the new binary log is left", func(ctx context.Context) error {
		logs, err := c.Query(ctx, "SHOW BINARY LOGS")
		if err != nil || len(logs) == 1 {
			return err
		}
		return errors.Join(fmt.Errorf("%d are left", len(logs)), c.Exec(ctx, "PURGE BINARY LOGS TO ?", logs[len(logs)-1]["log_name"]))
	})
	since := g.rows.Now()
	g.powerOn(standby)
	g.awaitProtected()
	g.awaitWrites(primary)
	g.pausedAtMost(plannedPause, since)
}

// readsAndStandbyOptions covers the read-only address, a drill, and no_sync and delayed standbys.
func readsAndStandbyOptions(t *testing.T, g *group) {
	g.oneMember = true
	g.start("", "", "no_sync: true", "delay: 20s")
	primary, synchronous, asynchronous, delayed := g.nodes[0], g.nodes[1], g.nodes[2], g.nodes[3]
	g.sql(primary, "CREATE DATABASE recent")
	g.awaitWrites(primary)
	if g.sql(delayed, "SHOW DATABASES LIKE 'recent'") != nil {
		t.Error("the delayed standby applied a transaction at once")
	}

	since := g.rows.Now()
	g.until(copyTime, "a drill has passed", func(context.Context) error { return g.operate("drill") })
	g.pausedAtMost(5*time.Second, since)

	reader, reads := mysqllogin.Login{Address: g.readFront, User: history.Role, Dial: g.clients.Dial}, map[string]int{}
	g.until(failoverTime, "both current standbys serve reads", func(ctx context.Context) error {
		row, err := queryRow(ctx, reader, "SELECT @@hostname AS host FROM history.writes LIMIT 1")
		if reads[row["host"]]++; min(reads[synchronous.Name], reads[asynchronous.Name]) < 5 {
			return errors.Join(err, fmt.Errorf("reads by host: %v", reads))
		}
		return nil
	})
	if len(reads) != 2 {
		t.Errorf("reads failed or reached other copies: %v", reads)
	}
	if _, err := queryRow(t.Context(), reader, "INSERT INTO history.writes VALUES ('reader', 0, 0, 0)"); mysqllogin.Code(err) != mysqllogin.ReadOnlyServer {
		t.Errorf("write to the read-only address: got %v, want a rejection", err)
	}

	heal := g.cut(primary, synchronous.Port)
	since = g.rows.Now()
	time.Sleep(4 * time.Second)
	if n := len(g.acknowledged(since)); n > 0 {
		t.Errorf("%d commits succeeded with only the no_sync and the delayed standby", n)
	}
	heal()
}
