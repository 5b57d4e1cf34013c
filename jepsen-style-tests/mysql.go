package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/db/mysqllogin"
	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/internal/testkit/history"
)

// mysql is the engine for MySQL and MariaDB.
type mysql struct {
	server string // path of mysqld or mariadbd
}

func (mysql) driver() string { return "mysql" }

func (mysql) setUp(*world) error { return nil }

func (m mysql) spec(w *world, _ database) (section, listen, probe string) {
	settings := `innodb_buffer_pool_size: 32M, innodb_log_file_size: 16M, require_secure_transport: "OFF"`
	section = fmt.Sprintf("  server: %q\n  settings: {%s, max_connections: \"%d\"}", m.server, settings, maxConnections)
	return section, "protocol: tcp", fmt.Sprintf("type: mysql, options: {user: %s, password_file: %s, allow_plaintext: true}", mysqllogin.User, w.secret())
}

// socket returns the Unix socket of a copy, on which root needs no password.
func (mysql) socket(w *world, r *forestallpb.Resource) string {
	return w.hosts[r.GetNode()].Path("resources", r.GetId(), "run", "mysqld.sock")
}

func (m mysql) prepare(ctx context.Context, w *world, db database) error {
	primary, _, err := w.copiesOf(ctx, db)
	if err != nil {
		return err
	}
	if err := history.Prepare(ctx, "mysql://root@"+m.socket(w, primary), nil); err != nil {
		return err
	}
	accounts := strings.Join(poolAccounts, ", ")
	_, err = m.execute(ctx, w, primary,
		"CREATE USER IF NOT EXISTS "+accounts, "GRANT INSERT ON history.* TO "+accounts, "GRANT SELECT ON forestall.writer TO "+accounts)
	return err
}

// execute runs statements in one session of root, and returns how many succeeded before the first error.
func (m mysql) execute(ctx context.Context, w *world, r *forestallpb.Resource, statements ...string) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	c, err := mysqllogin.Open(ctx, mysqllogin.Login{Address: m.socket(w, r), User: "root"})
	if err != nil {
		return 0, err
	}
	defer c.Close()
	for i, statement := range statements {
		rows, err := c.Query(ctx, statement)
		for _, row := range rows {
			if strings.EqualFold(row["msg_type"], "error") { // ANALYZE and OPTIMIZE report errors as rows
				err = errors.New(row["msg_text"])
			}
		}
		if err != nil {
			return i, fmt.Errorf("%s: %w", statement, err)
		}
	}
	return len(statements), nil
}

func (mysql) dsn(address string) string { return "mysql://" + history.Role + "@" + address }

func (m mysql) process(command string) (main, child bool) {
	return strings.HasPrefix(command, m.server+" "), false
}

func (mysql) busySession(ctx context.Context, w *world, address string) (func(context.Context), error) {
	c, err := mysqllogin.Open(ctx, mysqllogin.Login{Address: address, User: history.Role, Dial: w.hosts[localcluster.Operator].Dial})
	return func(busy context.Context) {
		defer c.Close()
		for err == nil {
			err = c.Exec(busy, "SELECT BENCHMARK(20000, SHA2(RAND(), 256))")
		}
	}, err
}

// exhaustLog keeps the disk full for a few seconds. Binary and relay logs are not preallocated,
// so the clients' writes use up their last block in that time.
func (mysql) exhaustLog(ctx context.Context, w *world, _, victim *forestallpb.Resource) error {
	for range 3 {
		if err := w.hosts[victim.GetNode()].Fill(); err != nil {
			return err
		}
		if err := sleep(ctx, time.Second); err != nil {
			return err
		}
	}
	return nil
}

func (m mysql) admitStandbys(ctx context.Context, w *world, primary *forestallpb.Resource, admit bool) error {
	c, err := mysqllogin.Open(ctx, mysqllogin.Login{Address: m.socket(w, primary), User: "root"})
	if err != nil {
		return err
	}
	defer c.Close()
	if err := c.Exec(ctx, "SET sql_log_bin = 0"); err != nil {
		return err
	}
	if admit {
		return c.Exec(ctx, "ALTER USER forestall_replica ACCOUNT UNLOCK")
	}
	return c.Exec(ctx, "ALTER USER forestall_replica ACCOUNT LOCK")
}

// blockReplay locks the clients' table, as a dump does.
func (m mysql) blockReplay(ctx context.Context, w *world, _ *forestallpb.Resource, standbys []*forestallpb.Resource) (func() error, error) {
	var sessions []*mysqllogin.Conn
	release := func() error {
		for _, c := range sessions {
			c.Close()
		}
		return nil
	}
	for _, s := range standbys {
		c, err := mysqllogin.Open(ctx, mysqllogin.Login{Address: m.socket(w, s), User: "root"})
		if err != nil {
			return release, err
		}
		sessions = append(sessions, c)
		if err := c.Exec(ctx, "LOCK TABLES history.writes READ"); err != nil {
			return release, err
		}
	}
	return release, nil
}
