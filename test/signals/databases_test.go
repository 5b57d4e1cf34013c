//go:build smoke

package signals

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/db/resp"
	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/internal/testkit/testdir"
)

// exhaustion is a client that writes until a database reaches a limit.
type exhaustion struct {
	group, series, reason string
	rejection             string       // in the error at the limit
	write                 func() error // one second's worth

	forecast, alerted, rejected time.Time
}

func TestDatabaseLimitsAreForecastAndMoveNothing(t *testing.T) {
	if testing.Short() {
		t.Skip("the limits are three minutes away")
	}
	bin, err := filepath.Abs("../../bin")
	check(t, err)
	dir := testdir.New(t, "limits")
	check(t, os.Chmod(dir, 0o711)) // the databases run as their own users
	c, err := localcluster.Up(t.Context(), localcluster.Config{Bin: bin, Dir: dir, Agents: map[string]string{"east-1": "east", "west-1": "west"}})
	t.Cleanup(c.Down)
	check(t, err)
	l := lab{c, t}
	check(t, os.WriteFile(dir+"/password", []byte("secret\n"), 0o600))
	apply := func(id, driver, more string) string {
		active, err := l.Apply(t.Context(), fmt.Sprintf("schema: forestall.group/v1\nid: %s\nkind: database\ndriver: %s\nhome: east\n%[2]s: {password_file: %q, %s}\n%s", id, driver, dir+"/password", more, standby))
		check(t, err)
		return active.GetAddress()
	}
	cache := apply("cache", "redis", "settings: {maxmemory: 24mb}")
	orders := apply("orders", "postgres", `hba: ["host all postgres all trust"]`)
	for _, group := range []string{"cache", "orders"} {
		l.expect("group describe --verbose "+group, `Standby +standby/hot +healthy`)
	}
	l.expect("group describe --verbose cache", `(?s)connections.used +watched +limit \d+ \(maxclients\).*memory.maxmemory +watched +limit 24MiB`)

	redis, err := resp.Dial(t.Context(), cache, "forestall", "secret")
	check(t, err)
	defer redis.Close()
	host, port, _ := net.SplitHostPort(orders)
	sql := func(database, statement string) error {
		if out, err := exec.Command("psql", "-X", "-h", host, "-p", port, "-U", "postgres", "-c", statement, database).CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	}
	check(t, sql("postgres", "CREATE DATABASE shop"))
	check(t, sql("shop", "CREATE TABLE orders (id serial); SELECT setval('orders_id_seq', 2147483647 - 1700)"))
	all := []*exhaustion{
		{group: "cache", series: "memory.maxmemory", reason: "memory maxmemory", rejection: "OOM", write: func() (err error) {
			for i := 0; i < 25 && err == nil; i++ {
				_, err = redis.Do(t.Context(), "SET", fmt.Sprint(time.Now().UnixNano()), strings.Repeat("x", 5000))
			}
			return err
		}},
		{group: "orders", series: "sequence.shop.public.orders_id_seq", reason: "public.orders_id_seq", rejection: "reached maximum value", write: func() error {
			return sql("shop", "INSERT INTO orders SELECT FROM generate_series(1, 10)")
		}},
	}
	for ticks := time.Tick(time.Second); all[0].rejected.IsZero() || all[1].rejected.IsZero(); <-ticks {
		for _, e := range all {
			e.step(l)
		}
	}
	time.Sleep(20 * time.Second) // reaching the limit must not cause a move either
	l.expect("group describe --verbose orders", `sequence.shop.public.orders_id_seq +watched +limit 2147483647`)
	for _, e := range all {
		if e.forecast.IsZero() || e.alerted.IsZero() {
			t.Errorf("%s rejected writes at %v; forecast at %v, alert at %v", e.group, e.rejected, e.forecast, e.alerted)
		}
		t.Logf("%s: forecast %.0f s and alert %.0f s before the first rejected write", e.group, e.rejected.Sub(e.forecast).Seconds(), e.rejected.Sub(e.alerted).Seconds())
		list, err := l.ListOperations(t.Context(), &forestallpb.ListOperationsRequest{Group: e.group})
		check(t, err)
		for _, op := range list.GetOperations() {
			if kind := op.GetKind(); kind == "switchover" || kind == "failover" || kind == "restart" {
				t.Errorf("%s: %v", e.group, op)
			}
		}
	}
}

// step writes once, and notes the first forecast and alert.
func (e *exhaustion) step(l lab) {
	if !e.rejected.IsZero() {
		return
	}
	if err := e.write(); err != nil {
		if e.rejected = time.Now(); !strings.Contains(err.Error(), e.rejection) {
			l.t.Fatalf("%s: %v", e.group, err)
		}
		return
	}
	forecasts, err := l.Forecasts.ListForecasts(l.t.Context(), &forestallpb.ListForecastsRequest{})
	check(l.t, err)
	for _, f := range forecasts.GetForecasts() {
		if e.forecast.IsZero() && f.GetGroup() == e.group && f.GetSeries() == e.series && f.GetStatus() == "running_out" {
			e.forecast = time.Now()
			if l.t.Log(f.GetReason()); f.GetCause() != "workload" || !strings.Contains(f.GetReason(), e.reason) {
				l.t.Errorf("got %v", f)
			}
		}
	}
	status, err := l.GetStatus(l.t.Context(), &forestallpb.GetStatusRequest{})
	check(l.t, err)
	for _, a := range status.GetAlertList() {
		if e.alerted.IsZero() && a.GetGroup() == e.group && strings.Contains(a.GetSummary(), e.reason) {
			e.alerted = time.Now()
			l.t.Log(a.GetName(), a.GetSummary())
		}
	}
}
