//go:build smoke

package smoke

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/internal/testkit/need"
)

// TestPasswordRotationOverlaps has an application open a connection for each write, and keep its password through a
// rotation and a switchover.
func TestPasswordRotationOverlaps(t *testing.T) {
	if os.Getenv("FORESTALL_SMOKE_LONG") != "1" {
		t.Skip("takes two minutes; set FORESTALL_SMOKE_LONG=1")
	}
	for _, db := range secretDatabases() {
		t.Run(db.driver, db.testOverlap)
	}
}

func (db *secretDatabase) testOverlap(t *testing.T) {
	if server := os.Getenv("FORESTALL_TEST_MYSQL_SERVER"); db.driver == "mysql" && server != "" {
		db.program, db.options = server, db.options+", server: "+server
	}
	need.Program(t, db.program)
	dir, group, tls := tempDir(t), db.driver, ""
	if err := os.Chmod(dir, 0o711); err != nil {
		t.Fatal(err)
	}
	c := up(t, localcluster.Config{
		Dir: dir, Servers: 1, Environments: []string{"east", "west", "clients"}, Agents: map[string]string{"e1": "east", "w1": "west", "c1": "clients"},
	})
	cli := func(args ...string) string {
		t.Helper()
		return strings.TrimSpace(must(t, c.Command("forestall", append(args, "--yes")...)))
	}
	if db.listen = port(t); group == "postgres" {
		tls = ", protocol: postgres, tls: terminate"
	}
	if _, err := c.Apply(t.Context(), fmt.Sprintf(`{schema: forestall.group/v1, id: %[1]s, kind: database, driver: %[1]s, home: east,
%[1]s: {password_file: "secret:forestall", client_password_file: "secret:app"%[2]s}, listen: {address: %[3]q, nodes: [c1]%[4]s},
standbys: [{when: {always: true}, environment: west}], policy: {autonomy: auto, drill_age: 0s}}`, group, db.options, db.listen, tls)); err != nil {
		t.Fatal(err)
	}
	awaitPairIn(t, c, group, 3*time.Minute)
	write := func(password string) error {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		return db.write(ctx, db.listen, password)
	}
	// keeps runs change while a client writes with password.
	keeps := func(password string, change func()) {
		t.Helper()
		ctx, stop := context.WithCancel(t.Context())
		failure := make(chan error)
		go func() {
			err := write(password)
			for err == nil && ctx.Err() == nil {
				err = write(password)
			}
			failure <- err
		}()
		func() { defer stop(); change() }()
		if err := <-failure; err != nil {
			t.Fatalf("a write failed: %v", err)
		}
	}
	expect := func(when string, valid map[string]bool) {
		t.Helper()
		for password, want := range valid {
			if err := write(password); want && err != nil || !want && !db.wrongPassword(err) {
				t.Fatalf("%s: a password that should be valid: %t: %v", when, want, err)
			}
		}
	}
	cli("secret", "rotate", group, "--finish") // waits until the first password is in effect
	first := cli("secret", "show", group)
	keeps(first, func() { cli("secret", "rotate", group) })
	second := cli("secret", "show", group)
	expect("after the rotation", map[string]bool{first: true, second: true, "wrong": false})
	if out := run(t, c.Command("forestall", "doctor")).out; !strings.Contains(out, "secret rotate "+group+" app --finish") {
		t.Errorf("doctor does not report the unfinished rotation:\n%s", out)
	}
	files, _ := filepath.Glob(filepath.Join(dir, "c1", "secrets", "*", "*"))
	for _, path := range files {
		if text, _ := os.ReadFile(path); strings.Contains(string(text), first) || strings.Contains(string(text), second) {
			t.Errorf("the routing node has the application's password in %s", path)
		}
	}

	cli("group", "switchover", group)
	awaitPairIn(t, c, group, 2*time.Minute)
	expect("after the switchover", map[string]bool{first: true, second: true})

	keeps(second, func() { cli("secret", "rotate", group) })
	third := cli("secret", "show", group)
	expect("after the second rotation", map[string]bool{first: false, second: true, third: true})
	keeps(third, func() { cli("secret", "rotate", group, "--finish") })
	expect("after --finish", map[string]bool{second: false, third: true})
}
