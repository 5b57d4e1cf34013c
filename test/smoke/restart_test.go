//go:build smoke

package smoke

import (
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
)

// A changed PostgreSQL setting is reloaded, rejected or pending, and a rolling restart
// applies the pending ones in the order that PostgreSQL requires.
func TestPostgreSQLSettingsAreReloadedOrRestartedInOrder(t *testing.T) {
	c, secret, passes := databaseCluster(t)
	document := database(secret, port(t), passes)
	if _, err := c.Apply(t.Context(), document); err != nil {
		t.Fatal(err)
	}
	primary, standby := awaitPair(t, c)
	cli := func(line, settings string, code int, pattern string) {
		t.Helper()
		cmd := c.Command("forestall", strings.Fields(line)...)
		cmd.Stdin = strings.NewReader(strings.Replace(document, `max_connections: "100"`, settings, 1))
		if r := run(t, cmd); r.code != code || !regexp.MustCompile("(?s)"+pattern).MatchString(r.errout+r.out) {
			t.Fatalf("%s: exit %d, want %d and %q:\n%s%s", line, r.code, code, pattern, r.errout, r.out)
		}
	}
	inEffect := func(name, want string) {
		t.Helper()
		for _, address := range []string{primary.GetAddress(), standby.GetAddress()} {
			conn, err := pgx.Connect(t.Context(), superuser(address))
			if err != nil {
				t.Fatal(err)
			}
			var got string
			if err := conn.QueryRow(t.Context(), "SELECT current_setting($1)", name).Scan(&got); err != nil || got != want {
				t.Errorf("%s on %s is %q, want %q: %v", name, address, got, want, err)
			}
			conn.Close(t.Context())
		}
	}
	const apply, restart = "group apply -f - --wait", "group restart db --yes"

	cli(apply, `max_connections: "100", work_mem: plenty`, 1, "rejected the configuration.*work_mem")
	cli(restart, "", 1, "nothing was restarted")

	cli(apply, `max_connections: "60", work_mem: 9MB`, 0, "pending changes.*max_connections +100 -> 60.*forestall group restart db")
	inEffect("work_mem", "9MB")
	cli("group describe db", "", 0, `db-2 +w1 +replica +\d+ +0/\w+ [^\n]* sync +yes`)
	cli(restart, "", 0, "restart-db-1.*restart-db-2")
	inEffect("max_connections", "60")

	cli(apply, `max_connections: "80"`, 0, "60 -> 80")
	cli(restart, "", 0, "restart-db-2.*restart-db-1")
	inEffect("max_connections", "80")
	cli("group describe db --verbose", "", 0, "protection +protected.*config +applied")
}
