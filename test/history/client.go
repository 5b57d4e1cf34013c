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

// who is the server's own word on who it is. A standby cannot answer it.
const who = `host(inet_server_addr()) || ':' || inet_server_port(),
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
	cfg.DefaultQueryExecMode = pgx.QueryExecModeExec // one round trip, and nothing that a pooler in between must keep
	if c.Dial != nil {
		cfg.DialFunc = c.Dial
	}
	cfg.OnNotice = notice
	p := newPool(cfg, c.Connections)
	var writes sync.WaitGroup
	began := time.Now()
	for seq := int64(1); ; seq++ {
		// A late tick is made up for, so that a stall of ours hides no write.
		next := time.NewTimer(time.Until(began.Add(time.Duration(float64(seq) / c.Rate * float64(time.Second)))))
		select {
		case <-ctx.Done():
			next.Stop()
			writes.Wait()
			p.close()
			return nil
		case <-next.C:
		}
		writes.Go(func() { c.one(p, seq) })
	}
}

// How a crowd is made up.
const (
	// One in freshShare writes is made on a new connection, freshMin a second at least:
	// a login costs PostgreSQL as much as some 20 writes.
	freshShare, freshMin = 40, 5
	pools                = 4 // clients with connections that they keep
	// poolSize is that of each. More sessions than a server has use for make it
	// slower, and cost it a login each when it fails: PostgreSQL's wiki (Number Of
	// Database Connections) advises twice the cores and one more.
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
		clients.Go(func() { _ = c.Write(ctx) }) // the string was parsed before
	}
	return func() { cancel(); clients.Wait() }, nil
}

// one makes one write and records what became of it. It outlives the context of
// its client: a write that was begun has an outcome.
func (c Client) one(p *pool, seq int64) {
	ctx, cancel := context.WithTimeout(context.Background(), c.Timeout)
	defer cancel()
	w := Write{ID: ID{Client: c.ID, Seq: seq}, Fresh: c.Connections == 0, Invoked: c.To.Now()}
	defer func() { c.To.ended(w) }()
	conn, err := p.get(ctx)
	if err != nil {
		w.Outcome, w.Kind = Fail, "connect: "+kind(err) // nothing was sent
		return
	}
	// Scan returns after the server said that it is ready again, and only that
	// comes after the commit.
	err = conn.QueryRow(ctx, "INSERT INTO history_writes (run, client, seq) VALUES ($1, $2, $3) RETURNING "+who, c.Run, c.ID, seq).
		Scan(&w.Writer.Node, &w.Writer.Term, &w.Writer.Life)
	doubtful := conn.PgConn().CustomData()[warned] != nil
	p.put(conn, err == nil && !doubtful && !w.Fresh)
	switch refused, ok := errors.AsType[*pgconn.PgError](err); {
	case err == nil && !doubtful:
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

// kind says in few words what went wrong, so that failures can be counted.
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

// warned is where a connection keeps that its server warned it.
const warned = "forestall/history.warned"

// notice sees what makes an acknowledgement worthless: the warning that the wait
// for synchronous standbys was given up (syncrep.c, SyncRepWaitForLSN). It has no
// SQLSTATE of its own; but no write of ours gives cause for any other warning.
func notice(c *pgconn.PgConn, n *pgconn.Notice) {
	if n.SeverityUnlocalized == "WARNING" {
		c.CustomData()[warned] = true
	}
}

var errPoolFull = errors.New("every connection is busy")

// connectFor is how long a connection for the pool may take: libpq's shortest.
const connectFor = 2 * time.Second

// pool keeps connections. It looks at none before it is used again, nor does it
// repeat anything: what a connection has become is for the history to tell. One
// that comes too late for its caller is kept for the next, as pools do: else many
// callers with little patience keep a busy server busy with nothing but logins.
type pool struct {
	cfg   *pgx.ConnConfig
	slots chan struct{}  // one for each connection, also while it is made; without capacity: each write has its own
	idle  chan *pgx.Conn // as many fit
	gone  sync.WaitGroup // connections that are being made or taken down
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
		case c := <-p.idle: // perhaps one that another caller made
			return c, nil
		case free <- struct{}{}:
			free, tooLate = nil, context.DeadlineExceeded // one each
			p.gone.Go(func() { failed <- p.make() })
		case err := <-failed:
			if err != nil {
				return nil, err
			}
		case <-ctx.Done():
			return nil, tooLate
		}
	}
}

// make adds a connection to the idle ones.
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

// drop closes a connection without waiting for it: its server may be stopped.
func (p *pool) drop(c *pgx.Conn) {
	p.gone.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = c.Close(ctx)
		<-c.PgConn().CleanupDone()
	})
}

// close waits for those that are being made, and takes all down.
func (p *pool) close() {
	p.gone.Wait()
	for len(p.idle) > 0 {
		p.drop(<-p.idle)
	}
	p.gone.Wait()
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
	defer c.Close(ctx) //nolint:errcheck // nothing is outstanding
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
	defer c.Close(ctx) //nolint:errcheck // nothing is outstanding
	if err := c.QueryRow(ctx, "SELECT "+who).Scan(&f.Writer.Node, &f.Writer.Term, &f.Writer.Life); err != nil {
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
