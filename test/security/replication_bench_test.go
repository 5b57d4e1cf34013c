//go:build smoke

package security

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/internal/db/resp"
)

// writer returns a function that writes a row through the router, and reconnects when it must.
func (s *site) writer() func(context.Context) error {
	const address = "127.0.0.1:7000"
	dial := s.hosts["a1"].Dial
	const insert = "INSERT INTO t VALUES ('row')"
	switch s.name {
	case "postgres":
		cfg, err := pgx.ParseConfig("postgres://app:" + secret + "@" + address + "/app?sslmode=disable")
		s.must(err)
		cfg.DialFunc = dial
		var c *pgx.Conn
		return func(ctx context.Context) (err error) {
			if c == nil || c.IsClosed() {
				if c, err = pgx.ConnectConfig(ctx, cfg); err != nil {
					return err
				}
			}
			_, err = c.Exec(ctx, insert)
			return err
		}
	case "mysql":
		cfg := mysql.NewConfig()
		cfg.User, cfg.Passwd, cfg.Net, cfg.Addr, cfg.DBName, cfg.DialFunc, cfg.Logger = "app", secret, "tcp", address, "app", dial, &mysql.NopLogger{}
		cfg.TLSConfig = "preferred" // a new group requires TLS if it has a certificate
		connector, err := mysql.NewConnector(cfg)
		s.must(err)
		db := sql.OpenDB(connector)
		s.t.Cleanup(func() { _ = db.Close() })
		return func(ctx context.Context) error {
			_, err := db.ExecContext(ctx, insert)
			return err
		}
	}
	var c *resp.Conn
	return func(ctx context.Context) (err error) {
		if c == nil {
			raw, err := dial(ctx, "tcp", address)
			if err != nil {
				return err
			}
			if c, err = resp.Login(ctx, raw, "default", secret); err != nil {
				return err
			}
		}
		if _, err = c.Do(ctx, "RPUSH", "t", "row"); err != nil {
			c.Close()
			c = nil
		}
		return err
	}
}

// switchoverPause returns the longest time between two writes of one client during a switchover.
func (s *site) switchoverPause(write func(context.Context) error, to string) (longest time.Duration) {
	var done atomic.Bool
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for last := time.Now(); !done.Load(); time.Sleep(2 * time.Millisecond) {
			if write(s.t.Context()) == nil {
				longest, last = max(longest, time.Since(last)), time.Now()
			}
		}
	}()
	s.cli("group", "switchover", "db")
	s.awaitPair(to)
	done.Store(true)
	<-ended
	return longest
}

func median(all []time.Duration) float64 {
	slices.Sort(all)
	return all[len(all)/2].Seconds() * 1000
}

// BenchmarkTLS reports the medians of one client's synchronous commits, and of its pause in 16 switchovers.
func BenchmarkTLS(b *testing.B) {
	for _, e := range engines() {
		for _, mode := range []string{"disable", "issued"} {
			b.Run(e.name+"/"+mode, func(b *testing.B) {
				s, more := newSite(b, e), fmt.Sprintf(", %s: %s", e.tlsField, mode)
				if e.name != "redis" {
					more += ", sync: 1, sync_policy: degrade_after 5s"
				}
				s.apply(more, true)
				s.awaitPair("e1")
				s.createTable()
				write := s.writer()
				var commits, pauses []time.Duration
				for round := range 16 {
					for range 500 {
						began := time.Now()
						s.must(write(b.Context()))
						commits = append(commits, time.Since(began))
					}
					time.Sleep(time.Duration(round*7%16) * time.Second / 16) // covers every phase of the servers' periodic work
					pauses = append(pauses, s.switchoverPause(write, []string{"w1", "e1"}[round%2]))
				}
				b.Log(pauses)
				b.ReportMetric(median(commits), "ms/commit")
				b.ReportMetric(median(pauses), "ms/switchover")
			})
		}
	}
}
