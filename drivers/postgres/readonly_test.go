package postgres

import (
	"strings"
	"testing"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/conformance"
)

// What operation.anew orders of a writer that somebody started by stock means: it
// becomes the writer as it runs.
func TestAWriterThatSomebodyElseStartedWritesAgainByAnOrderAndIsNotStopped(t *testing.T) {
	b := newBench(t)
	one, _ := b.Server(t, "pg-1", "", 1)
	b.Do(t, (*Driver).Activate, one)
	crash(t, one)
	placeOf(one).server() // takes its exit status
	if said, err := stock(t, one); err != nil {
		t.Fatal(said, err)
	}
	before, _ := placeOf(one).server()
	if o := b.Observe(t, one); o.Data.Role != forestall.RoleStandby {
		t.Fatalf("it is no standby: %+v", o.Data)
	}
	one.Epoch++
	b.Do(t, (*Driver).Activate, one)
	if o := b.Observe(t, one); o.Data.Role != forestall.RoleWriter {
		t.Errorf("it is a %s: %s", o.Data.Role, o.ReadyWhy)
	}
	if now, _ := placeOf(one).server(); now.PID != before.PID {
		t.Error("it was started again")
	}
}

func TestWriteFreezeSurvivesSwitchover(t *testing.T) {
	b := newBench(t)
	one, two := b.pair(t)
	await := func(ref drivers.Ref, want string) {
		t.Helper()
		conformance.Until(t, "default_transaction_read_only is "+want+" on "+string(ref.Resource), func() bool {
			return must(t, ref, "SHOW default_transaction_read_only") == want
		})
	}
	must(t, one, "ALTER SYSTEM SET default_transaction_read_only = on")
	must(t, one, "SELECT pg_reload_conf()")
	await(one, "on")
	b.exchange(t, one, two)
	b.swapRoles(t, &one, &two)
	if _, err := sql(t, two, "CREATE TABLE t (n int)"); err == nil || !strings.Contains(err.Error(), "read-only transaction") {
		t.Fatalf("a write on the new primary returned %v, want a read-only error", err)
	}
	if o := b.Observe(t, two); !o.Ready || !o.Commits {
		t.Errorf("the frozen primary is ready: %t, commits: %t (%s)", o.Ready, o.Commits, o.ReadyWhy)
	}

	// Ending the freeze reaches the former primary too.
	must(t, two, "ALTER SYSTEM RESET default_transaction_read_only")
	b.exchange(t, two, one)
	await(one, "off")
}
