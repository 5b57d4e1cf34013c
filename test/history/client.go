package history

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// identityColumns selects the server's address, timeline and start time. It fails on a
// standby.
const identityColumns = `host(inet_server_addr()) || ':' || inet_server_port(),
	('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::bigint,
	(extract(epoch from pg_postmaster_start_time()) * 1000000)::bigint`

// Client is an open-loop load generator: it writes at a fixed rate regardless of
// responses. At most Rate × Timeout writes are outstanding.
type Client struct {
	ID      int
	Run     string
	DSN     string
	Rate    float64       // writes begun per second
	Timeout time.Duration // total timeout per write
	// Connections is the pool size. With 0, each write opens a new connection, which
	// reveals outages that existing connections would hide.
	Connections int
	Dial        pgconn.DialFunc // optional custom dialer
	To          *Recorder
}

// Write writes until ctx ends, and returns when each write has its outcome.
func (c Client) Write(ctx context.Context) error {
	cfg, err := pgx.ParseConfig(c.DSN)
	if err != nil {
		return fmt.Errorf("client %d: %w", c.ID, err)
	}
	cfg.DefaultQueryExecMode = pgx.QueryExecModeExec // one round trip, and no prepared statement that a connection pooler would have to track
	if c.Dial != nil {
		cfg.DialFunc = c.Dial
	}
	cfg.OnNotice = notice
	p := newPool(cfg, c.Connections)
	var writes sync.WaitGroup
	began := time.Now()
	for seq := int64(1); ; seq++ {
		// Catch up on late ticks, so that a stall of this process omits no write.
		next := time.NewTimer(time.Until(began.Add(time.Duration(float64(seq) / c.Rate * float64(time.Second)))))
		select {
		case <-ctx.Done():
			next.Stop()
			writes.Wait()
			p.close()
			return nil
		case <-next.C:
		}
		writes.Go(func() { c.writeOne(p, seq) })
	}
}

// The mix of clients that Crowd starts.
const (
	// One in freshShare writes uses a new connection, and at least freshMin per second do. A
	// login costs PostgreSQL as much as about 20 writes.
	freshShare, freshMin = 40, 5
	pools                = 4 // number of clients with a connection pool
	// poolSize is the size of each pool. Excess sessions slow a server down, and each needs a
	// login after a failure. The PostgreSQL wiki (Number Of Database Connections) advises twice
	// the cores plus one.
	poolSize = 4
)

// Crowd starts a mix of pooled and unpooled clients based on c. Their combined rate is
// c.Rate, which should be at least 20 per second. stop waits for outstanding writes
// and may be called more than once.
func Crowd(ctx context.Context, c Client) (stop func(), err error) {
	if _, err := pgx.ParseConfig(c.DSN); err != nil {
		return nil, fmt.Errorf("clients: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	var clients sync.WaitGroup
	rate := c.Rate
	fresh := max(freshMin, rate/freshShare)
	for id := range pools + 1 {
		c := c
		c.ID, c.Rate, c.Connections = id, (rate-fresh)/pools, poolSize
		if id == pools {
			c.Rate, c.Connections = fresh, 0
		}
		clients.Go(func() { _ = c.Write(ctx) }) // the DSN was validated above
	}
	return func() { cancel(); clients.Wait() }, nil
}

// writeOne sends one write and records its outcome. It ignores the client's context, so that
// every started write gets an outcome.
func (c Client) writeOne(p *pool, seq int64) {
	ctx, cancel := context.WithTimeout(context.Background(), c.Timeout)
	defer cancel()
	w := Write{ID: ID{Client: c.ID, Seq: seq}, Fresh: c.Connections == 0, Invoked: c.To.Now()}
	defer func() { c.To.ended(w) }()
	conn, err := p.get(ctx)
	if err != nil {
		w.Outcome, w.Kind = Fail, "connect: "+kind(err) // nothing was sent
		return
	}
	// Scan returns after ReadyForQuery, which the server sends only after the commit.
	err = conn.QueryRow(ctx, "INSERT INTO history_writes (run, client, seq) VALUES ($1, $2, $3) RETURNING "+identityColumns, c.Run, c.ID, seq).
		Scan(&w.Writer.Node, &w.Writer.Term, &w.Writer.Life)
	unreplicated := conn.PgConn().CustomData()[warned] != nil
	p.put(conn, err == nil && !unreplicated && !w.Fresh)
	switch refused, ok := errors.AsType[*pgconn.PgError](err); {
	case err == nil && !unreplicated:
		w.Outcome = OK
	case err == nil:
		w.Outcome, w.Kind = Unknown, "write: not replicated"
	case ok && refused.SeverityUnlocalized == "ERROR": // the transaction is rolled back
		w.Outcome, w.Kind = Fail, "write: "+kind(err)
	default:
		w.Outcome, w.Kind = Unknown, "write: "+kind(err)
	}
	if w.Outcome != OK {
		w.Writer = Writer{}
	}
}

// kind returns a short category for an error, by which failures are counted.
func kind(err error) string {
	var netErr net.Error
	switch e, ok := errors.AsType[*pgconn.PgError](err); {
	case ok:
		return "SQLSTATE " + e.Code
	case errors.Is(err, errPoolFull):
		return "pool full"
	case errors.Is(err, context.DeadlineExceeded), errors.As(err, &netErr) && netErr.Timeout():
		return "timeout"
	case errors.Is(err, syscall.ECONNREFUSED):
		return "refused"
	}
	return "lost"
}

// warned is the CustomData key that marks a connection that has received a warning.
const warned = "forestall/history.warned"

// notice detects the warning that the server stopped waiting for synchronous standbys
// (syncrep.c, SyncRepWaitForLSN), which invalidates the acknowledgement. That warning has no
// SQLSTATE of its own, but these writes cause no other.
func notice(c *pgconn.PgConn, n *pgconn.Notice) {
	if n.SeverityUnlocalized == "WARNING" {
		c.CustomData()[warned] = true
	}
}

var errPoolFull = errors.New("every connection is busy")

// connectFor is the pool's connect timeout, which is libpq's minimum.
const connectFor = 2 * time.Second

// pool is a connection pool without health checks or retries, so that the history shows every
// broken connection. A connection that is established after its requester has timed out is
// kept for the next. Otherwise clients with short timeouts would overload a busy server with
// logins.
type pool struct {
	cfg     *pgx.ConnConfig
	slots   chan struct{}  // one element per open or pending connection; unbuffered if each write connects separately
	idle    chan *pgx.Conn // same capacity as slots
	pending sync.WaitGroup // connections that are being opened or closed
}

func newPool(cfg *pgx.ConnConfig, limit int) *pool {
	return &pool{cfg: cfg, slots: make(chan struct{}, limit), idle: make(chan *pgx.Conn, limit)}
}

func (p *pool) get(ctx context.Context) (*pgx.Conn, error) {
	if cap(p.slots) == 0 {
		return pgx.ConnectConfig(ctx, p.cfg)
	}
	select {
	case c := <-p.idle:
		return c, nil
	default:
	}
	failed, tooLate := make(chan error, 1), errPoolFull
	for free := p.slots; ; {
		select {
		case c := <-p.idle: // possibly opened for another request
			return c, nil
		case free <- struct{}{}:
			free, tooLate = nil, context.DeadlineExceeded // open at most one connection per request
			p.pending.Go(func() { failed <- p.make() })
		case err := <-failed:
			if err != nil {
				return nil, err
			}
		case <-ctx.Done():
			return nil, tooLate
		}
	}
}

// make opens a connection and adds it to the idle ones.
func (p *pool) make() error {
	ctx, cancel := context.WithTimeout(context.Background(), connectFor)
	defer cancel()
	c, err := pgx.ConnectConfig(ctx, p.cfg)
	if err != nil {
		<-p.slots
		return err
	}
	p.idle <- c
	return nil
}

func (p *pool) put(c *pgx.Conn, again bool) {
	if again && !c.IsClosed() {
		p.idle <- c
		return
	}
	if cap(p.slots) > 0 {
		<-p.slots
	}
	p.drop(c)
}

// drop closes a connection in the background, because its server may be suspended.
func (p *pool) drop(c *pgx.Conn) {
	p.pending.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = c.Close(ctx)
		<-c.PgConn().CleanupDone()
	})
}

// close waits for pending connections and then closes all.
func (p *pool) close() {
	p.pending.Wait()
	for len(p.idle) > 0 {
		p.drop(<-p.idle)
	}
	p.pending.Wait()
}

// Role is the clients' database role. It is not a superuser, so it cannot use
// PostgreSQL's reserved connections.
const Role = "history"

// Prepare creates the clients' table and role. dsn must connect as a superuser, and
// dial may be nil. It is idempotent.
func Prepare(ctx context.Context, dsn string, dial pgconn.DialFunc) error {
	c, err := connect(ctx, dsn, dial)
	if err != nil {
		return fmt.Errorf("prepare: %w", err)
	}
	defer c.Close(ctx)
	for _, statement := range []string{
		"CREATE TABLE IF NOT EXISTS history_writes (run text, client int, seq bigint, PRIMARY KEY (run, client, seq))",
		"DO $$BEGIN CREATE ROLE " + Role + " LOGIN; EXCEPTION WHEN duplicate_object THEN NULL; END$$",
		"GRANT SELECT, INSERT ON history_writes TO " + Role,
	} {
		if _, err := c.Exec(ctx, statement); err != nil {
			return fmt.Errorf("prepare: %w", err)
		}
	}
	return nil
}

func connect(ctx context.Context, dsn string, dial pgconn.DialFunc) (*pgx.Conn, error) {
	cfg, err := pgx.ParseConfig(dsn)
	if err != nil {
		return nil, err
	}
	if dial != nil {
		cfg.DialFunc = dial
	}
	return pgx.ConnectConfig(ctx, cfg)
}

// ReadBack returns the writes of a run that are present in the database at dsn.
func ReadBack(ctx context.Context, dsn string, dial pgconn.DialFunc, run string) (Final, error) {
	var f Final
	c, err := connect(ctx, dsn, dial)
	if err != nil {
		return f, fmt.Errorf("read back: %w", err)
	}
	defer c.Close(ctx)
	if err := c.QueryRow(ctx, "SELECT "+identityColumns).Scan(&f.Writer.Node, &f.Writer.Term, &f.Writer.Life); err != nil {
		return f, fmt.Errorf("read back: %w", err)
	}
	rows, err := c.Query(ctx, "SELECT client, seq FROM history_writes WHERE run = $1", run)
	if err != nil {
		return f, fmt.Errorf("read back: %w", err)
	}
	f.IDs, err = pgx.CollectRows(rows, pgx.RowToStructByPos[ID])
	if err != nil {
		return f, fmt.Errorf("read back: %w", err)
	}
	return f, nil
}
