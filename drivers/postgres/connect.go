package postgres

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/db/pglogin"
)

// askFor is how long one look may take, connecting included.
const askFor = time.Second

// database holds the schema forestall, with the epoch of the writer.
const database = "postgres"

// loginOf is as whom we come in.
func loginOf(spec *forestall.PostgresSpec) pglogin.Login {
	return pglogin.Login{
		User: spec.User, Database: database, SSLMode: spec.SSLMode, PasswordFile: spec.PasswordFile, PasswordCommand: spec.PasswordCommand,
		Timeout: 2 * time.Second,
	}
}

// here connects to the server in p through its socket, where the kernel says
// who we are: no password. It is a fresh connection each time; a query of it
// ends with ctx.
func here(ctx context.Context, ref drivers.Ref, p place, port int) (*pgx.Conn, error) {
	cfg, err := inside(ref, p, port)
	if err != nil {
		return nil, err
	}
	return pgx.ConnectConfig(ctx, cfg)
}

// inside is the configuration of here.
func inside(ref drivers.Ref, p place, port int) (*pgx.ConnConfig, error) {
	local := loginOf(ref.Spec.Postgres)
	local.SSLMode = "disable"
	cfg, err := local.Config("forestall")
	if err != nil {
		return nil, err
	}
	cfg.LookupFunc = func(context.Context, string) ([]string, error) { return []string{"localhost"}, nil }
	cfg.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) {
		// A socket's path may have 107 bytes; through its open directory it has 30.
		dir, err := os.Open(p.Run())
		if err != nil {
			return nil, err
		}
		defer dir.Close() //nolint:errcheck // only passed through
		return (&net.Dialer{}).DialContext(ctx, "unix", fmt.Sprintf("/proc/self/fd/%d/.s.PGSQL.%d", dir.Fd(), port))
	}
	return cfg, nil
}

// there connects to the source at address with the password.
func there(ctx context.Context, ref drivers.Ref, address string, replication bool) (*pgx.Conn, error) {
	var settings map[string]string
	if replication {
		settings = map[string]string{"replication": "true"}
	}
	var fresh pglogin.Opener // orders are rare: each asks for the password anew
	login := loginOf(ref.Spec.Postgres)
	if ref.Spec.Postgres.TLS == forestall.TLSIssued {
		login.SSLMode, login.CAFile = "verify-full", placeOf(ref).workload().CAFile()
	}
	return fresh.Open(ctx, login, address, string(ref.Resource), settings)
}

func split(address string) (string, uint16, error) {
	host, text, err := net.SplitHostPort(address)
	if err != nil {
		return "", 0, fmt.Errorf("source %q: %w", address, err)
	}
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return "", 0, fmt.Errorf("source %q: %w", address, err)
	}
	return host, uint16(port), nil
}

// password reads the secret where the spec says it is.
func password(ctx context.Context, spec *forestall.PostgresSpec) (string, error) {
	var fresh pglogin.Opener
	return fresh.Password(ctx, loginOf(spec))
}

// errNotYet says that a server runs and does not answer queries yet.
var errNotYet = errors.New("the server is starting, recovering or shutting down")

// starting reports whether err is the answer of a server that is still coming
// up: SQLSTATE 57P03 (cannot_connect_now).
func starting(err error) bool { return pglogin.Code(err) == "57P03" }

// ask runs one query that gives one row, on a fresh connection to the server in p.
func ask(ctx context.Context, ref drivers.Ref, p place, port int, query string, into ...any) error {
	ctx, cancel := context.WithTimeout(ctx, askFor)
	defer cancel()
	c, err := here(ctx, ref, p, port)
	if err != nil {
		return err
	}
	defer pglogin.Close(c)
	return c.QueryRow(ctx, query).Scan(into...)
}

// originOf asks the source which system, timeline and past it has.
func originOf(ctx context.Context, ref drivers.Ref) (origin, error) {
	c, err := there(ctx, ref, ref.Source, true)
	if err != nil {
		return origin{}, err
	}
	defer pglogin.Close(c)
	id, err := replicate(ctx, c, "IDENTIFY_SYSTEM")
	if err != nil {
		return origin{}, err
	}
	n, err := strconv.ParseUint(string(id[1]), 10, 32)
	if err != nil {
		return origin{}, fmt.Errorf("IDENTIFY_SYSTEM returned the invalid timeline %q", id[1])
	}
	o := origin{system: string(id[0]), timeline: uint32(n)}
	if o.timeline == 1 {
		return o, nil // the first has no past
	}
	file, err := replicate(ctx, c, fmt.Sprintf("TIMELINE_HISTORY %d", o.timeline))
	if err != nil {
		return o, err
	}
	o.history, err = parseHistory(string(file[1]))
	return o, err
}

// replicate gives a replication command and returns its one row.
func replicate(ctx context.Context, c *pgx.Conn, command string) ([][]byte, error) {
	results, err := c.PgConn().Exec(ctx, command).ReadAll()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", command, err)
	}
	if len(results) != 1 || len(results[0].Rows) != 1 || len(results[0].Rows[0]) < 2 {
		return nil, fmt.Errorf("unexpected response to %s", command)
	}
	return results[0].Rows[0], nil
}

// makeSlot has the source keep, from now on, the log that our standby needs.
func makeSlot(ctx context.Context, ref drivers.Ref) error {
	c, err := there(ctx, ref, ref.Source, false)
	if err != nil {
		return err
	}
	defer pglogin.Close(c)
	name := slotName(ref.Resource)
	// One that lost its log is of no use: the bound on its size was reached.
	if _, err := c.Exec(ctx, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = $1 AND wal_status = 'lost'", name); err != nil {
		return fmt.Errorf("create replication slot %s: %w", name, err)
	}
	_, err = c.Exec(ctx, "SELECT pg_create_physical_replication_slot($1::name, true) WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1)", name)
	if err != nil {
		return fmt.Errorf("create replication slot %s: %w", name, err)
	}
	return nil
}

// dropSlot removes our slot at address. The sender that uses it may take a
// moment to notice that its standby is gone.
func dropSlot(ctx context.Context, ref drivers.Ref, address string) error {
	c, err := there(ctx, ref, address, false)
	if err != nil {
		return err
	}
	defer pglogin.Close(c)
	for {
		var active *bool
		err := c.QueryRow(ctx, "SELECT bool_or(active) FROM pg_replication_slots WHERE slot_name = $1", slotName(ref.Resource)).Scan(&active)
		if err != nil {
			return err
		}
		if active == nil {
			return nil
		}
		if !*active {
			_, err = c.Exec(ctx, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = $1 AND NOT active", slotName(ref.Resource))
			if err != nil {
				return err
			}
			continue
		}
		select {
		case <-time.After(20 * time.Millisecond):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// hasLog reports whether the source still has the segment that a standby at
// position needs next.
func hasLog(ctx context.Context, ref drivers.Ref, at uint64) (bool, error) {
	c, err := there(ctx, ref, ref.Source, false)
	if err != nil {
		return false, err
	}
	defer pglogin.Close(c)
	var size uint64
	if err := c.QueryRow(ctx, "SELECT pg_size_bytes(current_setting('wal_segment_size'))").Scan(&size); err != nil {
		return false, err
	}
	var has bool
	err = c.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_ls_waldir() WHERE substr(name, 9) = $1)", segment(at+1, size)).Scan(&has)
	return has, err
}

// nudge has the source write a commit of nothing. A standby counts what it receives
// once more only from the first that is new, and an idle writer may write nothing
// for a minute.
func nudge(ctx context.Context, ref drivers.Ref) error {
	c, err := there(ctx, ref, ref.Source, false)
	if err != nil {
		return err
	}
	defer pglogin.Close(c)
	_, err = c.Exec(ctx, "SELECT pg_current_xact_id()")
	return err
}

// checkpoint has the source write its control file, by which pg_rewind finds
// out that it was promoted (PostgreSQL before 16).
func checkpoint(ctx context.Context, ref drivers.Ref) error {
	c, err := there(ctx, ref, ref.Source, false)
	if err != nil {
		return err
	}
	defer pglogin.Close(c)
	_, err = c.Exec(ctx, "CHECKPOINT")
	return err
}
