//go:build smoke

package smoke

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/host/local"
)

func TestFailoverKeepsACommitThatACrashMadeVisible(t *testing.T) {
	if os.Getenv("FORESTALL_SMOKE_LONG") != "1" {
		t.Skip("takes a minute; set FORESTALL_SMOKE_LONG=1")
	}
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c, secret, passes := databaseCluster(t)
	strict := strings.NewReplacer("degrade_after 1s", "strict", "action: move", "action: restart")
	_, err := c.Apply(t.Context(), strict.Replace(database(secret, port(t), passes)))
	check(err)
	primary, standby := awaitPair(t, c)
	const rows = "SELECT count(*) FROM t"
	session := execute(t, primary.GetAddress(), "CREATE TABLE t (n int)")
	sender := queryInt(t, primary.GetAddress(), "SELECT pid FROM pg_stat_replication")
	receiver := queryInt(t, standby.GetAddress(), "SELECT pid FROM pg_stat_wal_receiver")
	check(errors.Join(syscall.Kill(sender, syscall.SIGSTOP), syscall.Kill(receiver, syscall.SIGSTOP)))
	committed := make(chan error)
	go func() {
		_, err := session.Exec(t.Context(), "INSERT INTO t VALUES (1)")
		committed <- err
	}()
	wait(t, time.Second)
	check(syscall.Kill(postmaster(t, filepath.Join(c.Dir, primary.GetNode()), primary.GetAddress()), syscall.SIGKILL))
	check(syscall.Kill(sender, syscall.SIGKILL))
	if <-committed == nil {
		t.Fatal("the commit did not wait for the standby")
	}
	wait(t, 8*time.Second)
	if queryInt(t, primary.GetAddress(), rows) != 1 {
		t.Fatal("the restarted primary lacks the row")
	}

	promoted := func(context.Context) (bool, error) {
		return queryInt(t, standby.GetAddress(), "SELECT pg_is_in_recovery()::int") == 0, nil
	}
	killNode(t, c, c.Dir, primary.GetNode())
	check(syscall.Kill(receiver, syscall.SIGCONT))
	if local.Until(t.Context(), 20*time.Second, "a promotion", promoted) == nil {
		t.Fatal("the standby was promoted without the row")
	}

	check(c.Agents[primary.GetNode()].Start())
	untilSynchronous(t, c, 1)
	killNode(t, c, c.Dir, primary.GetNode())
	check(local.Until(t.Context(), time.Minute, "a promotion", promoted))
	if queryInt(t, standby.GetAddress(), rows) != 1 {
		t.Error("the new primary lacks the row")
	}
}
