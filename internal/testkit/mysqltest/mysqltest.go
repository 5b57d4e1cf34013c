// Package mysqltest runs MySQL and MariaDB servers on loopback, for tests that do not use the driver.
// The server program is $FORESTALL_TEST_MYSQL_SERVER, or else Debian's MariaDB.
package mysqltest

import (
	"cmp"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/db/mysqllogin"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/testkit/need"
	"github.com/forestall/forestall/internal/testkit/testdir"
)

const password = "sesame"

// Server is a running server with binary logs, the databases app and forestall, and a monitoring
// account with the privileges that the driver grants.
type Server struct {
	Dir, Log, Address, PasswordFile string
	MariaDB                         bool

	port, socket string
	admin        *mysqllogin.Conn
}

func check(tb testing.TB, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatal(err)
	}
}

func run(tb testing.TB, program string, args ...string) string {
	tb.Helper()
	out, err := exec.Command(program, args...).CombinedOutput()
	if err != nil {
		tb.Fatalf("%s: %v\n%s", program, err, out)
	}
	return string(out)
}

// New starts a server with additional command-line options. It is killed when the test ends.
func New(tb testing.TB, options ...string) *Server {
	tb.Helper()
	if testing.Short() {
		tb.Skip("starts real servers: not in -short")
	}
	program := need.Program(tb, cmp.Or(os.Getenv("FORESTALL_TEST_MYSQL_SERVER"), "/usr/sbin/mariadbd"))
	home := testdir.New(tb, "mysql")
	addresses, err := local.Ports(1)
	check(tb, err)
	s := &Server{
		Dir: filepath.Join(home, "data"), Log: filepath.Join(home, "error.log"), PasswordFile: filepath.Join(home, "password"), socket: filepath.Join(home, "socket"),
		Address: addresses[0], MariaDB: strings.Contains(run(tb, program, "--no-defaults", "--version"), "MariaDB"),
	}
	_, s.port, _ = net.SplitHostPort(s.Address)
	check(tb, os.WriteFile(s.PasswordFile, []byte(password+"\n"), 0o600))
	common := []string{"--no-defaults", "--datadir=" + s.Dir, "--tmpdir=" + home, "--innodb-log-file-size=16M", "--innodb-flush-log-at-trx-commit=0"}
	if os.Geteuid() == 0 {
		common = append(common, "--user=root")
	}
	if s.MariaDB {
		common = append(common, "--debug-no-sync")
		run(tb, need.Program(tb, "mariadb-install-db"), append(common, "--auth-root-authentication-method=normal", "--skip-test-db", "--skip-name-resolve")...)
	} else {
		common = append(common, "--innodb-flush-method=nosync")
		run(tb, program, append(common, "--initialize-insecure")...)
		common = append(common, "--mysqlx=OFF", "--plugin-load-add=semisync_source.so")
	}
	s.start(tb, exec.Command(program, slices.Concat(common, []string{
		"--bind-address=127.0.0.1", "--port=" + s.port, "--socket=" + s.socket, "--log-error=" + s.Log,
		"--server-id=" + s.port, "--log-bin=binlog", "--binlog-format=ROW", "--sync-binlog=0",
	}, options)...))
	s.SQL(tb, "SET sql_log_bin = 0", "CREATE DATABASE app", "CREATE DATABASE forestall",
		"CREATE USER forestall IDENTIFIED BY '"+password+"', copier IDENTIFIED BY '"+password+"'",
		"GRANT PROCESS, REFERENCES, REPLICATION CLIENT /*M! , REPLICA MONITOR */ ON *.* TO forestall", "GRANT SELECT ON forestall.* TO forestall",
		"GRANT REPLICATION SLAVE ON *.* TO copier", "SET sql_log_bin = 1")
	return s
}

func (s *Server) start(tb testing.TB, cmd *exec.Cmd) {
	tb.Helper()
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(tb, cmd.Start())
	tb.Cleanup(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	var err error
	for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		if s.admin, err = mysqllogin.Open(tb.Context(), mysqllogin.Login{Address: s.socket, User: "root"}); err == nil {
			tb.Cleanup(s.admin.Close)
			return
		}
	}
	log, _ := os.ReadFile(s.Log)
	tb.Fatalf("the server did not start: %v\n%s", err, log)
}

// Standby starts a server that replicates from s, from its first binary log.
func (s *Server) Standby(tb testing.TB, options ...string) *Server {
	tb.Helper()
	standby := New(tb, append([]string{"--read-only"}, options...)...)
	source := "SOURCE_HOST = '127.0.0.1', SOURCE_PORT = " + s.port + ", SOURCE_USER = 'copier', SOURCE_PASSWORD = '" + password + "'"
	change := "CHANGE REPLICATION SOURCE TO GET_SOURCE_PUBLIC_KEY = 1, " + source
	if s.MariaDB {
		change = "CHANGE MASTER TO " + strings.ReplaceAll(source, "SOURCE", "MASTER")
	}
	standby.SQL(tb, change, "START REPLICA")
	return standby
}

// SQL runs statements as root, always in the same session, and returns the last one's first row.
func (s *Server) SQL(tb testing.TB, statements ...string) mysqllogin.Row {
	tb.Helper()
	return execute(tb, s.admin, statements)
}

// Session runs statements as root in a new session, which stays open until the test ends.
func (s *Server) Session(tb testing.TB, statements ...string) *mysqllogin.Conn {
	tb.Helper()
	conn, err := mysqllogin.Open(tb.Context(), mysqllogin.Login{Address: s.socket, User: "root"})
	check(tb, err)
	tb.Cleanup(conn.Close)
	execute(tb, conn, statements)
	return conn
}

func execute(tb testing.TB, conn *mysqllogin.Conn, statements []string) (row mysqllogin.Row) {
	tb.Helper()
	for _, statement := range statements {
		var err error
		if row, err = conn.Row(tb.Context(), statement); err != nil {
			tb.Fatalf("%s: %v", statement, err)
		}
	}
	return row
}
