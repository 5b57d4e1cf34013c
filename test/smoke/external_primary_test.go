//go:build smoke

package smoke

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
)

func TestCutoverFromExternalPrimary(t *testing.T) {
	dir := tempDir(t)
	if err := os.Chmod(dir, 0o711); err != nil { // the user postgres must traverse it
		t.Fatal(err)
	}
	s := newUnmanagedPostgres(t, dir)
	c := up(t, localcluster.Config{Dir: dir, Agents: map[string]string{"e1": "east", "w1": "west"}})
	t.Cleanup(func() { logOperations(t, c) })
	forestall := func(args ...string) *exec.Cmd { return c.Command("forestall", args...) }
	write := func(name, text string) string {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return filepath.Join(dir, name)
	}
	refused := func(want string, args ...string) {
		t.Helper()
		if r := run(t, forestall(args...)); r.code == 0 || !strings.Contains(r.out+r.errout, want) {
			t.Fatalf("%v: exit %d, want a refusal with %q: %s%s", args, r.code, want, r.out, r.errout)
		}
	}
	psql := func(address, query string) string {
		return strings.TrimSpace(must(t, s.command("psql", "-XAtq", "-c", query, "postgres://postgres@"+address+"/postgres")))
	}

	password, external, front, readers := rand.Text(), "127.0.0.1:"+s.port, port(t), port(t)
	s.run(t, must(t, forestall("preflight", "postgres", "--sql"))+fmt.Sprintf("ALTER ROLE forestall PASSWORD '%s'; CREATE TABLE t (n serial); ALTER SYSTEM SET port = %s;", password, s.port),
		"psql", "-X", "-v", "ON_ERROR_STOP=1", "postgres://postgres@"+external+"/postgres")
	spec := fmt.Sprintf(`schema: forestall.group/v1
id: db
kind: database
driver: postgres
home: east
listen: {address: %q, nodes: [w1], protocol: postgres, hold_for: 20s, read_only: {address: %q}}
standbys: [{environment: west, when: {always: true}}]
policy: {autonomy: auto, on_failure: {grace: 3s}, autonomy_for: {failover: auto}}
postgres:
  password_file: %s
  hba: [host all postgres 127.0.0.0/8 trust]
  sync: 1
`, front, readers, write("secret", password))
	refused("could not be copied", "group", "apply", "--wait", "-f", write("db.yaml", spec+"  standby_of: "+port(t)))
	end := s.session(t)
	must(t, forestall("group", "apply", "--wait", "-f", write("db.yaml", spec+"  standby_of: "+external)))
	awaitCopies := func(what string) {
		t.Helper()
		err := local.Until(t.Context(), 2*time.Minute, what, func(context.Context) (bool, error) {
			return strings.Contains(must(t, forestall("explain", "db")), "is a standby of the external primary "+external+"; to cut over") &&
				psql(external, "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'") == "2", nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	awaitCopies("two copies")
	if got := psql(readers, "SELECT pg_is_in_recovery() FROM t LIMIT 1"); got != "t" {
		t.Errorf("a read before the cutover returned %q", got)
	}
	copies, _ := filepath.Glob(filepath.Join(dir, "w1/resources/*/data"))
	const senders = "SELECT sum(pid) FROM pg_stat_replication"
	before := psql(external, senders)
	must(t, s.command("pg_ctl", "stop", "--no-wait", "-m", "immediate", "-D", copies[0])) // it would mistake the restarted server for the old one
	if err := local.Until(t.Context(), time.Minute, "the crash", func(context.Context) (bool, error) { return psql(external, senders) != before, nil }); err != nil {
		t.Fatal(err)
	}
	awaitCopies("the restart of a crashed copy")

	cutOver := []string{"group", "failover", "db", "--yes"}
	refused("still running", "group", "failover", "db", "--dry-run")
	refused("still running", append(cutOver, "--accept-data-loss")...)
	refused("postgres.standby_of", "group", "apply", "-f", write("db.yaml", spec))
	rows := end()
	must(t, s.command("pg_ctl", "stop", "-m", "immediate", "-D", s.data))
	refused("shutdown checkpoint", cutOver...)

	s.control(t, "start")
	awaitCopies("replication after the external primary's crash")
	psql(external, "INSERT INTO t DEFAULT VALUES")
	s.control(t, "stop")
	must(t, forestall(cutOver...))
	if primary, _ := awaitPair(t, c); primary.GetNode() != "e1" {
		t.Errorf("the primary is on %s, not at home", primary.GetNode())
	}
	if got := psql(front, "INSERT INTO t DEFAULT VALUES; SELECT count(*) FROM t"); got != fmt.Sprint(rows+2) {
		t.Errorf("%s rows, want %d", got, rows+2)
	}
	must(t, forestall("group", "apply", "--wait", "-f", write("db.yaml", spec)))
}
