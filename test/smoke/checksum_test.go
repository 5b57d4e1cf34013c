//go:build smoke

package smoke

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/host/local"
)

func TestChecksumAlertSurvivesRestartsUntilReset(t *testing.T) {
	if os.Getenv("FORESTALL_SMOKE_LONG") != "1" {
		t.Skip("it takes two minutes: set FORESTALL_SMOKE_LONG=1")
	}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c, secret, passes := databaseCluster(t)
	_, err := c.Apply(t.Context(), strings.Replace(database(secret, port(t), passes), "action: move, grace: 2s", "grace: 30s", 1))
	check(err)
	primary, _ := awaitPair(t, c)
	psql := func(statement string) *exec.Cmd {
		return exec.CommandContext(t.Context(), postgresBin+"/psql", "-XAtc", statement, superuser(primary.GetAddress()))
	}
	awaitAlert := func(firing bool) {
		t.Helper()
		check(local.Until(t.Context(), 30*time.Second, "change of the alert", func(context.Context) (bool, error) {
			out, err := c.Command("forestall", "status").Output()
			return err == nil && strings.Contains(string(out), "ChecksumFailure") == firing, errors.Join(err, errors.New(string(out)))
		}))
	}

	const table = "information_schema.sql_features" // no session has read it into the buffers
	path := must(t, psql("SELECT current_setting('data_directory') || '/' || pg_relation_filepath('"+table+"')"))
	file, err := os.OpenFile(strings.TrimSpace(path), os.O_WRONLY, 0)
	check(err)
	_, err = file.WriteAt([]byte("damage"), 4096)
	check(errors.Join(err, file.Close()))
	if psql("TABLE "+table).Run() == nil {
		t.Fatal("the damaged table can be read")
	}
	awaitAlert(true)

	check(syscall.Kill(postmaster(t, c.Dir+"/e1", primary.GetAddress()), syscall.SIGQUIT)) // it loses its counters
	wait(t, 5*time.Second)
	awaitPair(t, c)
	leader, err := c.Leader(t.Context(), "")
	check(err)
	for _, p := range []*local.Process{c.Agents["e1"], c.Server(leader)} {
		p.Stop(20 * time.Second)
		check(p.Start())
	}
	wait(t, 35*time.Second) // a new leader resolves no alert at first
	if n := strings.TrimSpace(must(t, psql("SELECT sum(checksum_failures) FROM pg_stat_database"))); n != "0" {
		t.Errorf("the server still counts %s failures", n)
	}
	awaitAlert(true)

	must(t, psql("SELECT pg_stat_reset()"))
	awaitAlert(false)
}
