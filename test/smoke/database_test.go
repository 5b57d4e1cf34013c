//go:build smoke

package smoke

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/test/history"
	"github.com/forestall/forestall/test/smoke/cluster"
)

const postgresBin = "/usr/lib/postgresql/15/bin"

// database is a group of one PostgreSQL writer, home in the east, whose commits wait
// for a standby in the west, offered at listen by the router of c1.
func database(secret, listen, passes string) string {
	return fmt.Sprintf(`schema: forestall.group/v1
id: db
kind: database
driver: postgres
writer_policy: single
home: east
postgres:
  password_file: %s
  settings: {max_connections: "100", shared_buffers: 32MB}
  sync: 1
  sync_policy: degrade_after 1s
  hba: ["host all postgres,%s 127.0.0.1/32 trust"]
listen: {address: %q, nodes: [c1], protocol: postgres, pass_file: %s}
probes:
  - {name: port, type: tcp}
standbys:
  - {when: {always: true}, environment: west}
policy: {autonomy: auto, on_failure: {action: move, grace: 2s}, drill_age: 0s, cool_down: 1s, hold_down: 2s}
`, secret, history.Role, listen, passes)
}

// founded is a cluster with a node for databases in the east, one in the west, and
// c1, which has the callers' router. secret and passes are files for a group.
func founded(t *testing.T) (c *cluster.Cluster, secret, passes string) {
	t.Helper()
	if _, err := os.Stat(filepath.Join(postgresBin, "postgres")); err != nil {
		t.Skip("PostgreSQL 15 is not installed: make deps")
	}
	dir := temporary(t)
	if err := os.Chmod(dir, 0o711); err != nil { // PostgreSQL's user passes through
		t.Fatal(err)
	}
	secret = filepath.Join(dir, "secret")
	if err := os.WriteFile(secret, []byte(rand.Text()+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	passes = filepath.Join(dir, "pgpass") // without one a session that moves is ended, and its pool reconnects
	if err := os.WriteFile(passes, []byte("*:*:*:"+history.Role+":nobody asks\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c = up(t, cluster.Config{Dir: dir, Agents: map[string]string{"e1": "east", "w1": "west"}})
	if _, err := c.ApplyEnvironment(t.Context(), &forestallpb.ApplyEnvironmentRequest{Environment: &forestallpb.Environment{Id: "clients", FailureDomain: []string{"loopback", "clients"}}}); err != nil {
		t.Fatal(err)
	}
	if err := c.StartAgent(t.Context(), "c1", "clients"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { tell(t, c) })
	return c, secret, passes
}

// superuser is the connection string of the role that may do all, through listen.
func superuser(listen string) string {
	return fmt.Sprintf("host=127.0.0.1 port=%s user=postgres dbname=postgres sslmode=disable", listen[strings.LastIndex(listen, ":")+1:])
}

// standing is who writes in group db and who stands by, with nothing under way;
// waited for, where the group asks for that.
func standing(t *testing.T, c *cluster.Cluster) (writer, standby *forestallpb.Resource) {
	t.Helper()
	return standingIn(t, c, "db", time.Minute)
}

func standingIn(t *testing.T, c *cluster.Cluster, group string, limit time.Duration) (writer, standby *forestallpb.Resource) {
	t.Helper()
	err := local.Until(t.Context(), limit, "writer of "+group+" with a ready standby", func(ctx context.Context) (bool, error) {
		g, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: group})
		if err != nil {
			return false, err
		}
		writer, standby = nil, nil
		for _, r := range g.GetGroup().GetResources() {
			switch r.GetState() {
			case string(forestall.Active):
				writer = r
			case string(forestall.Standby):
				standby = r
			}
		}
		held := g.GetGroup().GetSync().GetHeld().GetMembers()
		waits := g.GetGroup().GetSpec().GetPostgres().GetSync() > 0
		return writer != nil && standby != nil && g.GetGroup().GetOperation() == "" && (!waits || slices.Equal(held, []string{standby.GetId()})),
			fmt.Errorf("%v, synchrony %v: %s", g.GetGroup().GetResources(), g.GetGroup().GetSync(), g.GetDecision().GetReason())
	})
	if err != nil {
		t.Fatal(err)
	}
	return writer, standby
}

// postmaster is the process that listens at an address, below a node's directory.
func postmaster(t *testing.T, dir, address string) int {
	t.Helper()
	_, port, err := net.SplitHostPort(address)
	if err != nil {
		t.Fatal(err)
	}
	for _, lines := range postmasters(t, dir) {
		if len(lines) > 3 && lines[3] == port {
			pid, err := strconv.Atoi(lines[0])
			if err != nil {
				t.Fatal(err)
			}
			return pid
		}
	}
	t.Fatalf("no postmaster of %s listens at %s", dir, address)
	return 0
}

// postmasters are the lines by which those below a node's directory name
// themselves: the first is the process, the fourth the port.
func postmasters(t *testing.T, dir string) (all [][]string) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "resources", "*", "data", "postmaster.pid"))
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		if text, err := os.ReadFile(f); err == nil {
			all = append(all, strings.Split(string(text), "\n"))
		}
	}
	return all
}

// TestDatabaseMovesAndFailsOverUnderWrites: a real PostgreSQL is placed, gets a
// standby, is moved by hand without a lost or a failed write, survives the death
// of its server and then of a whole node, and each writer before follows the next.
func TestDatabaseMovesAndFailsOverUnderWrites(t *testing.T) {
	c, secret, passes := founded(t)
	dir := c.Dir
	listen := port(t)
	began := time.Now()
	if _, err := c.Apply(t.Context(), database(secret, listen, passes)); err != nil {
		t.Fatal(err)
	}
	first, second := standing(t, c)
	t.Logf("placed with a standby after %s", time.Since(began).Round(100*time.Millisecond))

	super := superuser(listen)
	if err := history.Prepare(t.Context(), super, nil); err != nil {
		t.Fatal(err)
	}
	rec := history.NewRecorder(io.Discard, "smoke")
	ctx, stop := context.WithCancel(t.Context())
	written := make(chan error, 2)
	for i, rate := range []float64{90, 10} { // a pool, and a connection for each write
		client := history.Client{ID: i + 1, Run: "smoke", DSN: strings.Replace(super, "user=postgres", "user="+history.Role, 1), Rate: rate, Timeout: 15 * time.Second, Connections: 8 * (1 - i), To: rec}
		go func() { written <- client.Write(ctx) }()
	}
	wait(t, time.Second)

	from := rec.Mark("switchover")
	// The node is wanted for an hour: its work goes elsewhere, and none comes back
	// before the maintenance is over.
	if out := must(t, c.Command("forestall", "maintenance", "start", "node", first.GetNode(), "--for", "1h", "--drain", "--reason", "smoke", "--yes")); !strings.Contains(out, "switchover") {
		t.Errorf("the command says %q", out)
	}
	wait(t, time.Second)
	if g, err := c.GetGroup(t.Context(), &forestallpb.GetGroupRequest{Id: "db"}); err != nil || g.GetGroup().GetOperation() != "" {
		t.Errorf("operation %q, %v: nothing happens by itself on a node under maintenance", g.GetGroup().GetOperation(), err)
	}
	must(t, c.Command("forestall", "maintenance", "stop", "node", first.GetNode()))
	now, behind := standing(t, c)
	to := rec.Now()
	if now.GetId() != second.GetId() || behind.GetId() != first.GetId() {
		t.Fatalf("%s writes and %s stands by; before it was %s and %s", now.GetId(), behind.GetId(), first.GetId(), second.GetId())
	}
	moved := rec.SoFar()
	for _, w := range moved.Writes {
		if w.Ended > from && w.Ended < to && w.Outcome != history.OK {
			t.Errorf("in the planned move: %+v", w)
		}
	}
	t.Logf("planned move: longest pause %s", moved.Gap(from, to, func(history.Write) bool { return true }).Length().Round(time.Millisecond))

	// The postmaster dies; what it has in flight may be lost to its callers, what it
	// acknowledged more than a moment ago was replicated.
	wait(t, time.Second)
	from = rec.Mark("kill -9 of the postmaster")
	if err := syscall.Kill(postmaster(t, filepath.Join(dir, now.GetNode()), now.GetAddress()), syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	again := overTo(t, c, behind.GetId())
	to = rec.Now()
	t.Logf("failover after the postmaster died: %s until the state says so, longest pause %s", (to - from).Round(time.Millisecond), rec.SoFar().Gap(from, to, func(history.Write) bool { return true }).Length().Round(time.Millisecond))
	writer, standby := standing(t, c)
	if writer.GetId() != again || standby.GetId() != now.GetId() {
		t.Fatalf("%s writes and %s stands by after the failover; %s and %s should", writer.GetId(), standby.GetId(), again, now.GetId())
	}

	// A whole node is lost: agent, guardian, mate and server at once.
	wait(t, time.Second)
	from = rec.Mark("loss of a whole node")
	lose(t, c, dir, writer.GetNode())
	overTo(t, c, standby.GetId())
	to = rec.Now()
	t.Logf("failover after the node was lost: %s until the state says so, longest pause %s", (to - from).Round(time.Millisecond), rec.SoFar().Gap(from, to, func(history.Write) bool { return true }).Length().Round(time.Millisecond))
	if err := c.Agents[writer.GetNode()].Start(); err != nil {
		t.Fatal(err)
	}
	last, rejoined := standing(t, c)
	if rejoined.GetNode() != writer.GetNode() || last.GetId() != standby.GetId() {
		t.Errorf("%s writes and %s stands by at the end", last.GetId(), rejoined.GetId())
	}
	wait(t, time.Second)
	stop()
	for range 2 {
		if err := <-written; err != nil {
			t.Error(err)
		}
	}
	final, err := history.ReadBack(t.Context(), super, nil, "smoke")
	if err != nil {
		t.Fatal(err)
	}
	h, err := rec.Finish(final)
	if err != nil {
		t.Fatal(err)
	}
	report := history.Check(h)
	t.Logf("%d acknowledged, %d failed, %d unknown: %v; %d lost", report.Acknowledged, report.Failed, report.Unknown, report.Kinds, len(report.Lost))
	for _, v := range report.Violations {
		t.Errorf("%s, %d times: %s", v.Rule, v.Times, v.Detail)
	}
	byHand(t, c, last, rejoined)
}

// byHand loses the writer's node and all servers: a person makes the standby the
// writer on its own host, it stays so when the servers are back, and they decide
// to keep what it wrote.
func byHand(t *testing.T, c *cluster.Cluster, writer, standby *forestallpb.Resource) {
	t.Helper()
	glass := func(answer string) *exec.Cmd {
		cmd := c.Command("forestall-agent", "break-glass", "-config", filepath.Join(c.Dir, standby.GetNode()+".yaml"), "-group", "db", "-reason", "smoke")
		cmd.Stdin = strings.NewReader(answer)
		return cmd
	}
	if r := run(t, glass("db\n")); r.code != 4 || !strings.Contains(r.errout, "forestall group failover db") {
		t.Errorf("with servers: %+v", r)
	}
	for _, s := range c.Servers {
		s.Kill()
	}
	lose(t, c, c.Dir, writer.GetNode())
	if r := run(t, glass("no\n")); r.code != 4 || !strings.Contains(r.errout, "nothing was changed") {
		t.Errorf("without consent: %+v", r)
	}
	t.Logf("%s", must(t, glass("db\n")))
	host, port, err := net.SplitHostPort(standby.GetAddress())
	if err != nil {
		t.Fatal(err)
	}
	do := func(sql string) (got string) {
		t.Helper()
		conn, err := pgx.Connect(t.Context(), fmt.Sprintf("host=%s port=%s user=postgres dbname=postgres sslmode=disable", host, port))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(t.Context()) //nolint:errcheck // the answer is all that counts
		if err := conn.QueryRow(t.Context(), sql).Scan(&got); err != nil {
			t.Errorf("%s: %v", sql, err)
		}
		return got
	}
	do("INSERT INTO history_writes VALUES ('by hand', 1, 1) RETURNING run")
	for _, s := range c.Servers {
		if err := s.Start(); err != nil {
			t.Fatal(err)
		}
	}
	if err := c.UntilConnected(t.Context(), 40*time.Second, len(c.Agents)-1); err != nil {
		t.Fatal(err)
	}
	wait(t, 8*time.Second) // in which a planner that knew nothing would act
	if got := do("SELECT pg_is_in_recovery()::text"); got != "false" {
		t.Errorf("in recovery: %s, and nobody has decided that", got)
	}
	must(t, c.Command("forestall", "group", "failover", "db", "--to", standby.GetId(), "--accept-data-loss", "--reason", "smoke", "--yes"))
	if err := c.Agents[writer.GetNode()].Start(); err != nil {
		t.Fatal(err)
	}
	if now, behind := standing(t, c); now.GetId() != standby.GetId() || behind.GetNode() != writer.GetNode() {
		t.Errorf("%s writes and %s stands by; a person chose %s", now.GetId(), behind.GetId(), standby.GetId())
	}
	do("SELECT run FROM history_writes WHERE run = 'by hand'") // what was written meanwhile
}

// tell says how each operation went, where the test failed.
func tell(t *testing.T, c *cluster.Cluster) {
	if !t.Failed() {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	all, err := c.ListOperations(ctx, &forestallpb.ListOperationsRequest{})
	if err != nil {
		t.Log(err)
	}
	for _, o := range all.GetOperations() {
		t.Logf("%s %s: %s %s", o.GetId(), o.GetState(), o.GetStep(), o.GetError())
		for _, s := range o.GetSteps() {
			t.Logf("  %s %s: %s", s.GetBegan().AsTime().Format("05.000"), s.GetName(), s.GetMessage())
		}
	}
}

// overTo waits until the group's route leads to a resource that writes.
func overTo(t *testing.T, c *cluster.Cluster, id string) string {
	t.Helper()
	if err := local.Until(t.Context(), 30*time.Second, "failover to "+id, func(ctx context.Context) (bool, error) {
		g, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: "db"})
		if err != nil {
			return false, err
		}
		for _, r := range g.GetGroup().GetResources() {
			if r.GetId() == id && r.GetState() == string(forestall.Active) {
				return true, nil
			}
		}
		return false, fmt.Errorf("%v: %s", g.GetGroup().GetResources(), g.GetDecision().GetReason())
	}); err != nil {
		t.Fatal(err)
	}
	return id
}

// lose kills everything of a node, as the loss of its host does: the guardian and
// its mate first, since they would tidy up.
func lose(t *testing.T, c *cluster.Cluster, dir, node string) {
	t.Helper()
	home := filepath.Join(dir, node)
	var pids []int
	for _, pid := range local.Below(dir) {
		if strings.Contains(local.Command(pid), home+"/") || strings.Contains(local.Command(pid), home+".yaml") {
			pids = append(pids, pid)
		}
	}
	for _, lines := range postmasters(t, home) {
		if pid, err := strconv.Atoi(lines[0]); err == nil {
			pids = append(pids, pid)
		}
	}
	for _, pid := range pids {
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
	c.Agents[node].Kill()
}
