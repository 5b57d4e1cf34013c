//go:build smoke

package smoke

import (
	"os"
	"regexp"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
)

func TestPrimaryThatRejectsWritesIsNotActive(t *testing.T) {
	if os.Getenv("FORESTALL_SMOKE_LONG") != "1" {
		t.Skip("takes a minute; set FORESTALL_SMOKE_LONG=1")
	}
	c, secret, passes := databaseCluster(t)
	listen := port(t)
	if _, err := c.Apply(t.Context(), database(secret, listen, passes)); err != nil {
		t.Fatal(err)
	}
	primary, _ := awaitPair(t, c)
	exec := func(statement string) error {
		conn, err := pgx.Connect(t.Context(), superuser(listen))
		if err == nil {
			defer func() { _ = conn.Close(t.Context()) }()
			_, err = conn.Exec(t.Context(), statement, pgx.QueryExecModeSimpleProtocol)
		}
		return err
	}
	writeUntil := func(change, pattern string) {
		t.Helper()
		if err := exec(change); err != nil {
			t.Fatal(err)
		}
		for began := time.Now(); ; time.Sleep(500 * time.Millisecond) {
			err := exec("INSERT INTO line VALUES (1)")
			shown := run(t, c.Command("forestall", "group", "describe", "db")).out + run(t, c.Command("forestall", "status")).out
			if regexp.MustCompile("(?s)" + pattern).MatchString(shown) {
				t.Log(shown)
				return
			}
			if time.Since(began) > 2*time.Minute {
				t.Fatalf("no match for %q; the last write: %v\n%s", pattern, err, shown)
			}
		}
	}
	writeUntil("CREATE TABLE line (n int)", `1 Active`)
	writeUntil("ALTER DATABASE postgres SET default_transaction_read_only = on", `rejects most writes.*1 Degraded.*InstanceUnhealthy`)
	writeUntil("BEGIN READ WRITE; ALTER DATABASE postgres RESET default_transaction_read_only; COMMIT", `1 Active`)
	if now, _ := awaitPair(t, c); now.GetId() != primary.GetId() {
		t.Errorf("the primary has moved to %s", now.GetId())
	}
}
