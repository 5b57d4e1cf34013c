//go:build smoke

package mysql

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/db/mysqllogin"
	"github.com/forestall/forestall/internal/testkit/history"
)

const (
	// run is in every row that the clients write.
	run = "recorded-row"
	// failoverTime and copyTime allow for a busy machine.
	failoverTime, copyTime = time.Minute, 3 * time.Minute
	// degrade lets a pair commit while one host is down.
	degrade = "sync_policy: degrade_after 5s"
)

// group is a database with sync: 1, its hosts and its clients.
type group struct {
	*site
	t                *testing.T
	id               string
	nodes            []node // the first is the initial primary's
	front, readFront string // at the router

	rows    *history.Recorder
	stops   []context.CancelFunc // one for each client
	running sync.WaitGroup

	settings  string // more entries of mysql.settings
	oneMember bool   // only one standby may be synchronous
}

// newGroup boots a host for each copy.
func (s *site) newGroup(t *testing.T, id string, copies int) *group {
	g := &group{site: s, t: t, id: id, rows: history.NewRecorder(io.Discard, run)}
	for i := range copies {
		g.nodes = append(g.nodes, s.addNode(t, fmt.Sprintf("%s-%c", id, 'a'+i)))
	}
	g.front = fmt.Sprintf("%s:%d", s.router.Address(), 3300+g.nodes[0].Port)
	g.readFront = fmt.Sprintf("%s:%d", s.router.Address(), 3400+g.nodes[0].Port)
	t.Cleanup(func() {
		if g.stopClients(); t.Failed() {
			events, _ := g.cli("events", "--group", id)
			t.Logf("%s\n%s\nfailed writes: %v", g.describe(), events, history.Check(g.rows.SoFar()).Kinds)
		}
	})
	return g
}

// create applies the spec, with more fields for the mysql section and for the first standby rules.
func (g *group) create(fields string, rules ...string) {
	g.t.Helper()
	spec := fmt.Sprintf(`schema: forestall.group/v1
id: %s
kind: database
driver: mysql
home: %s
mysql: {server: %q, password_file: %s/password,
  settings: {innodb_buffer_pool_size: 32M, innodb_log_file_size: 16M, require_secure_transport: "OFF", %s}, sync: 1, %s}
listen: {address: %q, nodes: [router], read_only: {address: %q}}
policy: {autonomy: auto}
standbys:
`, g.id, g.nodes[0].Name, *server, g.dir, g.settings, fields, g.front, g.readFront)
	rules = append(rules, make([]string, len(g.nodes))...)
	for i, n := range g.nodes[1:] {
		spec += fmt.Sprintf("  - {environment: %s, when: {always: true}, %s}\n", n.Name, rules[i])
	}
	file := filepath.Join(g.dir, g.id+".yaml")
	check(g.t, os.WriteFile(file, []byte(spec), 0o600))
	_, err := g.cli("group", "apply", "-f", file)
	check(g.t, err)
	g.awaitProtected()
	g.until(failoverTime, "the clients' table exists", func(ctx context.Context) error {
		return history.Prepare(ctx, "mysql://root@"+g.socket(g.nodes[0]), nil)
	})
}

// start creates the group and starts its usual clients.
func (g *group) start(fields string, rules ...string) {
	g.t.Helper()
	g.create(fields, rules...)
	g.writeAs(history.Role)
	g.awaitWrites(g.nodes[0])
}

// writeAs starts clients that write through the router, and directly to each copy, because the
// router would hide a second writer.
func (g *group) writeAs(user string) {
	g.write(user, g.front, history.Client{Rate: 10, Connections: 2})
	for _, n := range g.nodes {
		g.write(user, g.copyOn(n).GetAddress(), history.Client{Rate: 1, Connections: 1})
	}
}

func (g *group) write(user, address string, c history.Client) {
	c.ID, c.Run, c.DSN, c.Dial, c.To = len(g.stops), run, "mysql://"+user+"@"+address, g.clients.Dial, g.rows
	if address != g.front {
		c.ID += direct
	}
	c.Timeout = cmp.Or(c.Timeout, 3*time.Second)
	ctx, stop := context.WithCancel(g.t.Context())
	g.stops = append(g.stops, stop)
	g.running.Go(func() {
		if err := c.Write(ctx); err != nil {
			g.t.Error(err)
		}
	})
}

// direct is the lowest ID of the clients that bypass the router.
const direct = 100

func routed(w history.Write) bool { return w.Client < direct }

func (g *group) stopClients() {
	for _, stop := range g.stops {
		stop()
	}
	g.running.Wait()
}

// until repeats attempt until it succeeds.
func (g *group) until(limit time.Duration, what string, attempt func(context.Context) error) {
	g.t.Helper()
	for began, ticks := time.Now(), time.Tick(300*time.Millisecond); ; <-ticks {
		ctx, cancel := context.WithTimeout(g.t.Context(), 10*time.Second)
		err := attempt(ctx)
		if cancel(); err == nil {
			g.t.Logf("after %v: %s", time.Since(began).Round(100*time.Millisecond), what)
			return
		}
		if time.Since(began) > limit {
			g.t.Fatalf("not within %v: %s: %v", limit, what, err)
		}
	}
}

func (g *group) state() *forestallpb.Group {
	r, err := g.GetGroup(g.t.Context(), &forestallpb.GetGroupRequest{Id: g.id})
	check(g.t, err)
	return r.GetGroup()
}

func (g *group) describe() string {
	out, _ := g.cli("group", "describe", g.id, "--verbose")
	return out
}

// copyOn returns the group's latest resource on a node, or nil.
func (g *group) copyOn(n node) (found *forestallpb.Resource) {
	for _, r := range g.state().GetResources() {
		if r.GetNode() == n.Name {
			found = r
		}
	}
	return found
}

func (g *group) awaitProtected() {
	g.t.Helper()
	g.until(copyTime, "every copy is ready", func(context.Context) error {
		state, ready := g.state(), 0
		for _, r := range state.GetResources() {
			if r.GetRole() == "standby" && r.GetReadyAt() != nil {
				ready++
			}
		}
		// A strict group with one synchronous standby keeps its data, but would block after a failover.
		protection := state.GetProtection()
		safe := protection.GetState() == "protected" || g.oneMember && state.GetSync().GetHeld().GetK() > 0
		if ready < len(g.nodes)-1 || !safe || state.GetOperation() != "" {
			return fmt.Errorf("%d standbys are ready; %v; operation %q", ready, protection, state.GetOperation())
		}
		return nil
	})
}

// operate waits until the guards permit an operation, and returns its result.
func (g *group) operate(kind string) error {
	g.t.Helper()
	g.until(copyTime, "a "+kind+" is permitted", func(context.Context) error {
		_, err := g.cli("group", kind, g.id, "--dry-run")
		return err
	})
	_, err := g.cli("group", kind, g.id, "--yes")
	return err
}

// acknowledged returns the successful writes that began after since.
func (g *group) acknowledged(since time.Duration) []history.Write {
	return slices.DeleteFunc(g.rows.SoFar().Writes, func(w history.Write) bool { return w.Outcome != history.OK || w.Invoked < since })
}

func (n node) acknowledged(w history.Write) bool { return strings.HasPrefix(w.Writer.Node, n.Name+":") }

// awaitWrites waits until one of the nodes has acknowledged ten more routed writes, and returns it.
func (g *group) awaitWrites(on ...node) (primary node) {
	g.t.Helper()
	since := g.rows.Now()
	g.until(failoverTime, "clients write through the router", func(context.Context) error {
		for _, primary = range on {
			if len(slices.DeleteFunc(g.acknowledged(since), func(w history.Write) bool { return !routed(w) || !primary.acknowledged(w) })) >= 10 {
				return nil
			}
		}
		return fmt.Errorf("too few on the expected nodes, of %d acknowledged writes", len(g.acknowledged(since)))
	})
	return primary
}

// pausedAtMost checks the longest time without a routed write after since.
func (g *group) pausedAtMost(limit, since time.Duration) {
	g.t.Helper()
	pause := g.rows.SoFar().Gap(since, g.rows.Now(), routed).Length().Round(time.Millisecond)
	if g.t.Logf("writes paused for %v", pause); pause > limit {
		g.t.Errorf("want a pause of at most %v", limit)
	}
}

// powerOn boots a host that is down, and starts its agent.
func (g *group) powerOn(n node) {
	n.agent.Kill() // waits for the process that ended with the host
	check(g.t, n.Boot())
	check(g.t, n.agent.Start())
}

// killServer sends SIGKILL to the database server of a node.
func (g *group) killServer(n node) {
	all, err := n.Processes()
	check(g.t, err)
	for _, p := range all {
		if name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", p.Pid)); strings.TrimSpace(string(name)) == filepath.Base(*server) {
			check(g.t, p.Kill())
		}
	}
}

func (g *group) socket(n node) string {
	return n.Path("resources", g.copyOn(n).GetId(), "run/mysqld.sock")
}

// root opens an administrator's session, which lasts until the test ends.
func (g *group) root(n node) *mysqllogin.Conn {
	g.t.Helper()
	c, err := mysqllogin.Open(g.t.Context(), mysqllogin.Login{Address: g.socket(n), User: "root"})
	check(g.t, err)
	g.t.Cleanup(c.Close)
	return c
}

// sql runs statements in a new session of root, and returns the first row of the last one.
func (g *group) sql(n node, statements ...string) (row mysqllogin.Row) {
	g.t.Helper()
	ctx, cancel := context.WithTimeout(g.t.Context(), failoverTime)
	defer cancel()
	c := g.root(n)
	for _, statement := range statements {
		var err error
		if row, err = c.Row(ctx, statement); err != nil {
			g.t.Fatalf("%s on %s: %v", statement, n.Name, err)
		}
	}
	return row
}

func queryRow(ctx context.Context, l mysqllogin.Login, statement string) (mysqllogin.Row, error) {
	c, err := mysqllogin.Open(ctx, l)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return c.Row(ctx, statement)
}

// saved returns an error unless a rejoin on the node has saved a transaction that contains text.
func (n node) saved(text string) error {
	files, _ := filepath.Glob(n.Path("resources/*/discarded/*.binlog"))
	for _, file := range files {
		if content, _ := os.ReadFile(file); strings.Contains(string(content), text) {
			return nil
		}
	}
	return fmt.Errorf("no saved transaction on %s contains %q; files: %v", n.Name, text, files)
}

// verify waits for all copies to rejoin. It checks that there was one writer at a time, that no
// acknowledged row is lost, and that all copies have the same rows.
func (g *group) verify() {
	g.t.Helper()
	g.awaitProtected()
	g.awaitWrites(g.nodes...)
	g.stopClients()
	final, err := history.ReadBack(g.t.Context(), "mysql://"+history.Role+"@"+g.front, g.clients.Dial, run)
	check(g.t, err)
	h, err := g.rows.Finish(final)
	check(g.t, err)
	report := history.Check(h)
	g.t.Logf("%d writes were acknowledged, and %d of them lost", report.Acknowledged, len(report.Lost))
	for _, v := range report.Violations {
		g.t.Errorf("%s, %d times: %s", v.Rule, v.Times, v.Detail)
	}
	g.until(copyTime, "all copies have the same rows", func(ctx context.Context) error {
		var sums []string
		for _, n := range g.nodes {
			row, err := queryRow(ctx, mysqllogin.Login{Address: g.socket(n), User: "root"}, "CHECKSUM TABLE history.writes")
			if err != nil {
				return err
			}
			sums = append(sums, row["checksum"])
		}
		if slices.Min(sums) != slices.Max(sums) {
			return errors.New("checksums " + strings.Join(sums, ", "))
		}
		return nil
	})
}
