//go:build smoke

package smoke

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/db/mysqllogin"
	"github.com/forestall/forestall/internal/db/pglogin"
	"github.com/forestall/forestall/internal/db/resp"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/internal/testkit/need"
)

// secretDatabase is a group with generated passwords. The group is named after its driver.
type secretDatabase struct {
	driver, program, options string
	// write commits a change as the application.
	write func(ctx context.Context, address, password string) error
	// wrongPassword reports whether err is the server's rejection of a login.
	wrongPassword func(err error) bool
	listen        string
}

func secretDatabases() []*secretDatabase {
	return []*secretDatabase{
		{
			driver: "postgres", program: filepath.Join(postgresBin, "postgres"), options: ", sync: 1, sync_policy: degrade_after 5s",
			write: func(ctx context.Context, address, password string) error {
				c, err := pgx.Connect(ctx, fmt.Sprintf("postgres://app:%s@%s/app", password, address))
				if err != nil {
					return err
				}
				defer pglogin.Close(c)
				_, err = c.Exec(ctx, "CREATE TABLE IF NOT EXISTS t (n int); INSERT INTO t VALUES (1)")
				return err
			},
			wrongPassword: func(err error) bool { return pglogin.Code(err) == "28P01" },
		},
		{
			driver: "mysql", program: "/usr/sbin/mysqld", options: ", client_database: my_shop, sync: 1, sync_policy: degrade_after 5s",
			write: func(ctx context.Context, address, password string) error {
				c, err := mysqllogin.Open(ctx, mysqllogin.Login{Address: address, User: "app", Password: password})
				if err != nil {
					return err
				}
				defer c.Close()
				return errors.Join(c.Exec(ctx, "CREATE TABLE IF NOT EXISTS my_shop.t (n INT AUTO_INCREMENT PRIMARY KEY)"), c.Exec(ctx, "INSERT INTO my_shop.t VALUES ()"))
			},
			wrongPassword: func(err error) bool { return mysqllogin.Code(err) == mysqllogin.AccessDenied },
		},
		{
			driver: "redis", program: "/usr/bin/redis-server",
			write: func(ctx context.Context, address, password string) error {
				c, err := resp.Dial(ctx, address, "default", password)
				if err != nil {
					return err
				}
				defer c.Close()
				_, err = c.Do(ctx, "INCR", "n")
				return err
			},
			wrongPassword: func(err error) bool { return resp.Kind(err) == "WRONGPASS" },
		},
	}
}

// TestGeneratedSecrets follows a database's passwords through a rotation, the restore of an older
// snapshot on new servers, a CA rotation, a failover, and the deletion of the group.
func TestGeneratedSecrets(t *testing.T) {
	if os.Getenv("FORESTALL_SMOKE_LONG") != "1" {
		t.Skip("takes several minutes; set FORESTALL_SMOKE_LONG=1")
	}
	for _, db := range secretDatabases() {
		t.Run(db.driver, db.test)
	}
}

func (db *secretDatabase) test(t *testing.T) {
	if db.driver == "mysql" && os.Getenv("FORESTALL_TEST_MYSQL_SERVER") != "" {
		db.program = os.Getenv("FORESTALL_TEST_MYSQL_SERVER")
		db.options += ", server: " + db.program
	}
	if _, err := os.Stat(db.program); err != nil {
		need.Missing(t, "%s", db.program+" is not installed")
	}
	dir, group := tempDir(t), db.driver
	if err := os.Chmod(dir, 0o711); err != nil { // the database's user must traverse it
		t.Fatal(err)
	}
	c := up(t, localcluster.Config{
		Dir: dir, Servers: 1, Environments: []string{"east", "west", "clients"}, Agents: map[string]string{"e1": "east", "w1": "west", "c1": "clients"},
		More: map[string]string{"w1": "allow: {files: []}\n"},
	})
	t.Cleanup(func() { logOperations(t, c) })
	cli := func(args ...string) string {
		t.Helper()
		return strings.TrimSpace(must(t, c.Command("forestall", append(args, "--yes")...)))
	}
	eventually := func(limit time.Duration, what string, check func(context.Context) error) {
		t.Helper()
		if err := local.Until(t.Context(), limit, what, func(ctx context.Context) (bool, error) { err := check(ctx); return err == nil, err }); err != nil {
			t.Fatal(err)
		}
	}
	inEffect := func() {
		t.Helper()
		eventually(time.Minute, "passwords in effect", func(context.Context) error {
			if list := cli("secret", "list", group); strings.Count(list, "in effect") != 2 {
				return errors.New(list)
			}
			return nil
		})
	}
	write := func(password string) error {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		return db.write(ctx, db.listen, password)
	}
	onlyAccepts := func(when, current, old string) {
		t.Helper()
		if err := write(current); err != nil {
			t.Fatalf("%s: write with the current password: %v", when, err)
		}
		if err := write(old); !db.wrongPassword(err) {
			t.Fatalf("%s: login with the old password: %v, want a rejection", when, err)
		}
	}

	db.listen = port(t)
	if _, err := c.Apply(t.Context(), fmt.Sprintf(`schema: forestall.group/v1
id: %[1]s
kind: database
driver: %[1]s
home: east
%[1]s: {password_file: "secret:forestall", client_password_file: "secret:app"%[2]s}
listen: {address: %[3]q, nodes: [c1]}
standbys:
  - {when: {always: true}, environment: west}
policy: {autonomy: auto, autonomy_for: {failover: auto}, on_failure: {action: move, grace: 2s}, drill_age: 0s, cool_down: 1s, hold_down: 2s}
`, group, db.options, db.listen)); err != nil {
		t.Fatal(err)
	}
	primary, _ := awaitPairIn(t, c, group, 3*time.Minute)
	inEffect()
	first, firstOwn := cli("secret", "show", group), cli("secret", "show", group, "forestall")
	onlyAccepts("at first", first, firstOwn)
	if _, err := os.Stat(filepath.Join(dir, "c1", "secrets", group, "app")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the routing node has the application's password: %v", err)
	}
	snapshot := filepath.Join(dir, "old.snapshot")
	cli("snapshot", "save", snapshot)

	epoch := func() uint64 {
		g, err := c.GetGroup(t.Context(), &forestallpb.GetGroupRequest{Id: group})
		if err != nil {
			t.Fatal(err)
		}
		return g.GetGroup().GetEpoch()
	}
	before, began := epoch(), time.Now()
	cli("secret", "rotate", group, "forestall")
	cli("secret", "rotate", group)
	t.Logf("two rotations took %s", time.Since(began).Round(time.Millisecond))
	second, secondOwn := cli("secret", "show", group), cli("secret", "show", group, "forestall")
	cli("secret", "rotate", group, "--finish")
	onlyAccepts("after the rotation", second, first)
	cli("security", "rotate")
	eventually(time.Minute, "end of the key rotation", func(ctx context.Context) error {
		status, err := c.Security.GetSecurityStatus(ctx, &forestallpb.GetSecurityStatusRequest{})
		if err == nil && status.GetRotation() != "" {
			err = fmt.Errorf("at step %s", status.GetRotation())
		}
		return err
	})
	if now, _ := awaitPairIn(t, c, group, time.Minute); now.GetId() != primary.GetId() || epoch() != before {
		t.Fatalf("after the rotations, the primary is %s in epoch %d, want %s in epoch %d", now.GetId(), epoch(), primary.GetId(), before)
	}
	records := cli("audit", "export") + cli("events", "-o", "json") + cli("group", "describe", group, "-o", "json")
	if !strings.Contains(records, "RevealSecret") || !strings.Contains(records, "secret.rotated") {
		t.Errorf("the audit log or the events lack the read or the rotation:\n%s", records)
	}

	c.Server("s1").Kill()
	if err := errors.Join(os.RemoveAll(filepath.Join(dir, "s1")), c.Server("s1").Start(), c.UntilLeader(t.Context(), 30*time.Second)); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{{"snapshot", "restore", snapshot}, {"group", "accept", group}} {
		eventually(time.Minute, strings.Join(args, " "), func(context.Context) error {
			if r := run(t, c.Command("forestall", append(args, "--reason", "smoke", "--yes")...)); r.code != 0 {
				return errors.New(r.errout)
			}
			return nil
		})
	}
	inEffect()
	if cli("secret", "show", group) != second || cli("secret", "show", group, "forestall") != secondOwn {
		t.Fatal("the restore has brought back a password from before the rotation")
	}
	primary, standby := awaitPairIn(t, c, group, 2*time.Minute)
	onlyAccepts("after the restore", second, first)

	wait(t, 6*time.Second) // the leader learns again that the standby is replicating
	killNode(t, c, dir, primary.GetNode())
	eventually(3*time.Minute, "write after the failover", func(context.Context) error { return write(second) })
	onlyAccepts("after the failover", second, first)
	if active, err := c.UntilServing(t.Context(), time.Minute, group); err != nil || active.GetId() != standby.GetId() {
		t.Fatalf("the primary is %s, want %s: %v", active.GetId(), standby.GetId(), err)
	}

	// The former primary misses a rotation, and must still rejoin.
	eventually(time.Minute, "rotation without the former primary", func(context.Context) error {
		if r := run(t, c.Command("forestall", "secret", "rotate", group, "forestall", "--yes", "--timeout", "20s")); cli("secret", "show", group, "forestall") == secondOwn {
			return errors.New(r.errout)
		}
		return nil
	})
	thirdOwn := cli("secret", "show", group, "forestall")
	if err := c.Agents[primary.GetNode()].Start(); err != nil {
		t.Fatal(err)
	}
	awaitPairIn(t, c, group, 4*time.Minute)
	inEffect()
	onlyAccepts("after the rejoin", second, first)

	logs, _ := filepath.Glob(filepath.Join(dir, "*.log"))
	for _, path := range logs {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		records += string(text)
	}
	if slices.ContainsFunc([]string{first, firstOwn, second, secondOwn, thirdOwn}, func(password string) bool { return strings.Contains(records, password) }) {
		t.Error("a password is in a log, an event, an audit record or the group's status")
	}

	cli("group", "delete", group, "--stop")
	eventually(time.Minute, "deletion of the secrets", func(ctx context.Context) error {
		r, err := c.Secrets.ListSecrets(ctx, &forestallpb.ListSecretsRequest{})
		if len(r.GetSecrets()) > 0 {
			return fmt.Errorf("left: %v", r.GetSecrets())
		}
		return err
	})
}
