//go:build smoke

package smoke

import (
	"context"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/internal/host/local"
)

// TestPgUpgradeOfDatabaseFromRelease runs pg_upgrade on a database that the previous release's
// agent created. Releases up to 0.2.0 gave forestall.writer an OID that PostgreSQL 17 uses.
func TestPgUpgradeOfDatabaseFromRelease(t *testing.T) {
	from := releasedPrograms(t)
	bin17 := strings.TrimSpace(must(t, exec.Command("../../tools/versions.sh", "--prefix", "postgresql=17"))) + "/bin/"
	c, secret, _ := databaseCluster(t)
	agent := c.Agents["e1"]
	current := agent.Args[0]
	replaceWithRelease(t, c, "e1", from)
	p := newRestartedPair(t, c, secret)
	p.write(time.Second)
	var rows, data string
	var oid uint32
	p.check(p.session.QueryRow(t.Context(), "SELECT count(*)::text, 'forestall.writer'::regclass::oid FROM t").Scan(&rows, &oid))
	t.Logf("the release created forestall.writer with OID %d", oid)

	p.stop("e1")
	agent.Args[0] = current
	p.start("e1")
	p.check(local.Until(t.Context(), time.Minute, "ordinary OID", func(ctx context.Context) (bool, error) {
		conn, err := pgx.Connect(ctx, superuser(p.listen))
		if err != nil {
			return false, err
		}
		defer conn.Close(ctx)
		err = conn.QueryRow(ctx, "SELECT current_setting('data_directory'), 'forestall.writer'::regclass::oid").Scan(&data, &oid)
		return oid >= 16384, err
	}))
	awaitPair(t, c)
	must(t, c.Command("forestall", "group", "release", "db", "--stop-standbys", "--yes"))

	s := newPostgresHome(t, c.Dir)
	home := filepath.Dir(s.data)
	s.run(t, "", "pg_ctl", "-D", data, "stop")
	s.run(t, "", bin17+"initdb", "--no-sync", "-D", s.data, "-U", "postgres", "--locale", "C.UTF-8", "--data-checksums")
	s.run(t, "", "env", "-C", home, bin17+"pg_upgrade", "--no-sync", "-U", "postgres", "-b", postgresBin, "-d", data, "-D", s.data,
		"-o", "-c hba_file="+filepath.Join(s.data, "pg_hba.conf"))
	s.run(t, "", bin17+"pg_ctl", "-D", s.data, "-l", filepath.Join(home, "log"), "-o", "-h 127.0.0.1 -k "+home+" -p "+s.port, "start")
	defer s.run(t, "", bin17+"pg_ctl", "-D", s.data, "stop")
	got := must(t, s.command("psql", "-XAt", "-h", home, "-p", s.port, "-U", "forestall", "-d", "postgres", "-c", "SELECT count(*) FROM forestall.writer",
		"-c", `\set QUIET`, "-c", `\connect - postgres`, "-c", "SELECT count(*) FROM t"))
	if want := "1\n" + rows; strings.TrimSpace(got) != want {
		t.Errorf("forestall.writer and t have %q rows, want %q", got, want)
	}
}
