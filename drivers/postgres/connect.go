package postgres

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/db/pglogin"
)

// queryTimeout limits one status query, including the connection.
const queryTimeout = time.Second

// database is the database that holds the schema forestall, which stores the primary's epoch.
const database = "postgres"

// loginOf returns the credentials of Forestall's role.
func loginOf(spec *forestall.PostgresSpec) pglogin.Login {
	return pglogin.Login{
		User: spec.User, Database: database, SSLMode: spec.SSLMode, PasswordFile: spec.PasswordFile, PasswordCommand: spec.PasswordCommand,
		Timeout: 2 * time.Second,
	}
}

// connectLocal opens a new connection to the server through its Unix socket. It uses peer
// authentication, so it needs no password. A query on it is canceled when its context ends.
func (s *server) connectLocal(ctx context.Context) (*pgx.Conn, error) {
	return connectDespiteLimit(func(settings map[string]string) (*pgx.Conn, error) { return s.dialLocal(ctx, settings) })
}

// connectDespiteLimit opens an SQL session with dial. If clients have used up max_connections, it uses
// a WAL sender, which has its own limit and also runs SQL in the simple query protocol.
func connectDespiteLimit(dial func(settings map[string]string) (*pgx.Conn, error)) (*pgx.Conn, error) {
	c, err := dial(nil)
	if pglogin.Code(err) == tooManyConnections {
		// With a resource's name, the session would look like that standby in pg_stat_replication.
		if sender, failed := dial(map[string]string{"replication": "database", "application_name": "forestall"}); failed == nil {
			return sender, nil
		}
	}
	return c, err
}

// usesWALSender reports whether c counts against max_wal_senders.
func usesWALSender(c *pgx.Conn) bool { return c.Config().RuntimeParams["replication"] != "" }

func (s *server) dialLocal(ctx context.Context, settings map[string]string) (*pgx.Conn, error) {
	cfg, err := s.localConnConfig()
	if err != nil {
		return nil, err
	}
	maps.Copy(cfg.RuntimeParams, settings)
	return pglogin.Connect(ctx, cfg, s.dir.Run())
}

// localConnConfig returns the connection settings for connectLocal.
func (s *server) localConnConfig() (*pgx.ConnConfig, error) {
	local := loginOf(s.ref.Spec.Postgres)
	local.SSLMode = "disable"
	cfg, err := local.Config("forestall")
	if err != nil {
		return nil, err
	}
	cfg.LookupFunc = func(context.Context, string) ([]string, error) { return []string{"localhost"}, nil }
	cfg.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) {
		// A Unix socket path is limited to 107 bytes, so use the short /proc/self/fd path of the
		// socket's directory.
		dir, err := os.Open(s.dir.Run())
		if err != nil {
			return nil, err
		}
		defer dir.Close()
		return (&net.Dialer{}).DialContext(ctx, "unix", fmt.Sprintf("/proc/self/fd/%d/.s.PGSQL.%d", dir.Fd(), s.r.Port))
	}
	return cfg, nil
}

// connectRemote connects to the server at address with the replication password.
func connectRemote(ctx context.Context, ref drivers.Ref, address string, replication bool) (*pgx.Conn, error) {
	var fresh pglogin.Opener // tasks are rare, so the password is not cached
	login := loginOf(ref.Spec.Postgres)
	login.External = address == ref.Spec.Postgres.StandbyOf
	if ref.Spec.Postgres.TLS == forestall.TLSIssued {
		login.SSLMode, login.CAFile = "verify-full", dirOf(ref).workload().CAFile()
	}
	dial := func(settings map[string]string) (*pgx.Conn, error) {
		c, err := fresh.Open(ctx, login, address, string(ref.Resource), settings)
		return c, sourceFault(err)
	}
	if replication {
		return dial(map[string]string{"replication": "true"})
	}
	return connectDespiteLimit(dial)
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

// password reads the replication password from the spec's file or command.
func password(ctx context.Context, spec *forestall.PostgresSpec) (string, error) {
	var fresh pglogin.Opener
	return fresh.Password(ctx, loginOf(spec))
}

// errNotAccepting means that the server is running but does not accept queries.
var errNotAccepting = errors.New("the server is starting, recovering or shutting down")

// starting reports whether err is SQLSTATE 57P03 (cannot_connect_now), which a server returns
// while it starts, recovers or shuts down.
func starting(err error) bool { return pglogin.Code(err) == "57P03" }

// queryLocal runs a single-row query on a new connection to the server.
func (s *server) queryLocal(ctx context.Context, query string, into ...any) error {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	c, err := s.connectLocal(ctx)
	if err != nil {
		return err
	}
	defer pglogin.Close(c)
	return c.QueryRow(ctx, query).Scan(into...)
}

// querySource returns the system identifier, timeline and timeline history of ref.Source.
func querySource(ctx context.Context, ref drivers.Ref) (sourceInfo, error) {
	c, err := connectRemote(ctx, ref, ref.Source, true)
	if err != nil {
		return sourceInfo{}, err
	}
	defer pglogin.Close(c)
	id, err := replicationCommand(ctx, c, "IDENTIFY_SYSTEM")
	if err != nil {
		return sourceInfo{}, err
	}
	n, err := strconv.ParseUint(string(id[1]), 10, 32)
	if err != nil {
		return sourceInfo{}, fmt.Errorf("IDENTIFY_SYSTEM returned the invalid timeline %q", id[1])
	}
	o := sourceInfo{system: string(id[0]), timeline: uint32(n)}
	if o.timeline == 1 {
		return o, nil // timeline 1 has no history file
	}
	file, err := replicationCommand(ctx, c, fmt.Sprintf("TIMELINE_HISTORY %d", o.timeline))
	if err != nil {
		return o, err
	}
	o.replaced = lastReplaced(string(file[1]))
	o.history, err = parseHistory(string(file[1]))
	return o, err
}

// openSource returns the result of querySource, and a session on ref.Source that the caller closes.
// The two logins overlap, because commits may be waiting for this standby.
func openSource(ctx context.Context, ref drivers.Ref) (o sourceInfo, c *pgx.Conn, err error) {
	var g errgroup.Group
	g.Go(func() (err error) { o, err = querySource(ctx, ref); return err })
	g.Go(func() (err error) { c, err = connectRemote(ctx, ref, ref.Source, false); return err })
	if err = g.Wait(); err != nil && c != nil {
		pglogin.Close(c)
	}
	return o, c, err
}

// replicationCommand runs a replication protocol command and returns its single row.
func replicationCommand(ctx context.Context, c *pgx.Conn, command string) ([][]byte, error) {
	results, err := c.PgConn().Exec(ctx, command).ReadAll()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", command, sourceFault(err))
	}
	if len(results) != 1 || len(results[0].Rows) != 1 || len(results[0].Rows[0]) < 2 {
		return nil, fmt.Errorf("unexpected response to %s", command)
	}
	return results[0].Rows[0], nil
}

// makeSlot creates this standby's replication slot on ref.Source, unless it exists.
func makeSlot(ctx context.Context, ref drivers.Ref) error {
	c, err := connectRemote(ctx, ref, ref.Source, false)
	if err != nil {
		return err
	}
	defer pglogin.Close(c)
	return makeSlotOn(ctx, c, slotName(ref.Resource))
}

func makeSlotOn(ctx context.Context, c *pgx.Conn, name string) error {
	// Drop a slot that was invalidated because it exceeded max_slot_wal_keep_size.
	if _, err := c.Exec(ctx, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = $1 AND wal_status = 'lost'", name); err != nil {
		return fmt.Errorf("create replication slot %s: %w", name, sourceFault(err))
	}
	_, err := c.Exec(ctx, "SELECT pg_create_physical_replication_slot($1::name, true) WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = $1)", name)
	if err != nil {
		return fmt.Errorf("create replication slot %s: %w", name, sourceFault(err))
	}
	return nil
}

// dropSlot drops this standby's replication slot on the server at address. It waits while the
// slot is active, because the WAL sender may take a moment to notice the disconnect.
func dropSlot(ctx context.Context, ref drivers.Ref, address string) error {
	c, err := connectRemote(ctx, ref, address, false)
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

// commitEmptyTransaction makes ref.Source write a commit record. A standby that receives a
// segment again advances its received position only when new WAL arrives, and an idle primary
// may write nothing for a minute.
func commitEmptyTransaction(ctx context.Context, ref drivers.Ref) error {
	c, err := connectRemote(ctx, ref, ref.Source, false)
	if err != nil {
		return err
	}
	defer pglogin.Close(c)
	_, err = c.Exec(ctx, "SELECT pg_current_xact_id()")
	return err
}

// checkpoint runs a checkpoint on ref.Source. Before PostgreSQL 16, pg_rewind detects the
// source's promotion only from the pg_control that a checkpoint writes.
func checkpoint(ctx context.Context, ref drivers.Ref) error {
	c, err := connectRemote(ctx, ref, ref.Source, false)
	if err != nil {
		return err
	}
	defer pglogin.Close(c)
	_, err = c.Exec(ctx, "CHECKPOINT")
	return err
}

// connectToDatabase opens another session like server, in the given database.
func connectToDatabase(ctx context.Context, server *pgx.Conn, database string) (*pgx.Conn, error) {
	cfg := server.Config()
	cfg.Database = database
	return pgx.ConnectConfig(ctx, cfg)
}
