//go:build smoke

package partialfaults

import (
	"context"
	"flag"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/internal/testkit/need"
	"github.com/forestall/forestall/internal/testkit/testdir"
)

var (
	bin    = flag.String("bin", "../../bin", "directory of the programs to test")
	events = flag.Bool("events", false, "print the cluster's events also after a test has passed")
)

// group is the ID of each cluster's only group.
const group = "app"

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newDir returns a directory that the workloads' users can enter.
func newDir(t *testing.T) string {
	need.Root(t, "to inject faults")
	dir := testdir.New(t, "partial")
	check(t, os.Chmod(dir, 0o755))
	return dir
}

func freeAddress(t *testing.T) string {
	ports, err := local.Ports(1)
	check(t, err)
	return ports[0]
}

type cluster struct {
	*localcluster.Cluster
	t      *testing.T
	policy string
	// cli wraps the CLI's execution, for a cluster in another network namespace.
	cli func(func() error) error
}

// startCluster starts one server and the agents of cfg.
func startCluster(t *testing.T, cfg localcluster.Config) *cluster {
	t.Helper()
	var err error
	cfg.Servers = 1
	cfg.Bin, err = filepath.Abs(*bin)
	check(t, err)
	up, err := localcluster.Up(t.Context(), cfg)
	t.Cleanup(up.Down)
	check(t, err)
	c := &cluster{up, t, "{autonomy: auto}", func(run func() error) error { return run() }}
	t.Cleanup(func() {
		if t.Failed() || *events {
			t.Log(c.run("events"), c.run("group", "describe", group, "--verbose"))
		}
	})
	return c
}

func (c *cluster) run(args ...string) string {
	c.t.Helper()
	var out []byte
	if err := c.cli(func() (err error) { out, err = c.Command("forestall", args...).CombinedOutput(); return err }); err != nil {
		c.t.Fatalf("forestall %s: %v\n%s", strings.Join(args, " "), err, out)
	}
	return string(out)
}

// create creates the group from the rest of a spec.
func (c *cluster) create(spec string) {
	c.t.Helper()
	file := filepath.Join(c.Dir, "group.yaml")
	check(c.t, os.WriteFile(file, []byte("schema: forestall.group/v1\nid: "+group+"\nhome: east\npolicy: "+c.policy+"\n"+spec), 0o600))
	c.run("group", "apply", "-f", file, "--wait")
}

// apply is like create, and waits until the group is protected.
func (c *cluster) apply(spec string) {
	c.t.Helper()
	c.create(spec)
	c.untilProtected()
	if strings.Contains(spec, "standby") { // without a drill, the guard drill-age would hide predictive moves
		c.run("group", "drill", group, "--yes")
		c.untilProtected()
	}
}

// hasStandby reports whether the group has a standby, and no running operation.
func (c *cluster) hasStandby() bool {
	g := c.state().GetGroup()
	return g.GetOperation() == "" && slices.ContainsFunc(g.GetResources(), func(r *forestallpb.Resource) bool { return r.GetRole() == "standby" })
}

func (c *cluster) untilProtected() {
	c.t.Helper()
	c.within(3*time.Minute, "the group is protected", func() bool {
		g := c.state().GetGroup()
		return g.GetProtection().GetState() == "protected" && g.GetOperation() == ""
	})
}

func (c *cluster) state() *forestallpb.GetGroupResponse {
	g, err := c.GetGroup(c.t.Context(), &forestallpb.GetGroupRequest{Id: group})
	check(c.t, err)
	return g
}

func (c *cluster) within(limit time.Duration, what string, holds func() bool) {
	c.t.Helper()
	began := time.Now()
	for ticks := time.Tick(250 * time.Millisecond); !holds(); <-ticks {
		if time.Since(began) > limit {
			c.t.Fatalf("not within %v: %s", limit, what)
		}
	}
	c.t.Logf("after %v: %s", time.Since(began).Round(100*time.Millisecond), what)
}

// staysPut waits for d, and fails if the group has been moved or restarted, or is reported as down.
// It returns the alerts that fired meanwhile.
func (c *cluster) staysPut(d time.Duration, during string) string {
	c.t.Helper()
	var alerts []string
	for end, ticks := time.Now().Add(d), time.Tick(500*time.Millisecond); time.Now().Before(end); <-ticks {
		for _, op := range c.state().GetOperations() {
			if slices.Contains([]string{"failover", "switchover", "restart"}, op.GetKind()) {
				c.t.Fatalf("%s caused a %s: %s", during, op.GetKind(), op.GetReason())
			}
		}
		status, err := c.GetStatus(c.t.Context(), &forestallpb.GetStatusRequest{})
		check(c.t, err)
		for _, a := range status.GetAlertList() {
			if a.GetName() == "GroupDown" {
				c.t.Fatalf("%s raised GroupDown: %s", during, a.GetSummary())
			}
			if text := a.GetName() + ": " + a.GetSummary(); !slices.Contains(alerts, text) {
				alerts = append(alerts, text)
			}
		}
	}
	c.t.Logf("alerts during %s: %q", during, alerts)
	return strings.Join(alerts, "\n")
}

// outcome is what a client has experienced.
type outcome struct {
	succeeded, failed int
	slowest           time.Duration
	lastError         string
}

// client repeats a request in the background.
type client struct {
	stop func()

	mu    sync.Mutex // guards total
	total outcome
}

func startClient(t *testing.T, every time.Duration, request func(context.Context) error) *client {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	c := &client{stop: func() { cancel(); running.Wait() }}
	t.Cleanup(c.stop)
	running.Go(func() {
		for ticks := time.Tick(every); ctx.Err() == nil; <-ticks {
			began := time.Now()
			err := request(ctx)
			c.mu.Lock()
			if c.total.slowest = max(c.total.slowest, time.Since(began)); err == nil {
				c.total.succeeded++
			} else if ctx.Err() == nil {
				c.total.failed, c.total.lastError = c.total.failed+1, err.Error()
			}
			c.mu.Unlock()
		}
	})
	return c
}

func (c *client) outcome() outcome {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.total
}

// wasServed stops the client, and fails if a request failed or took longer than limit.
func (c *client) wasServed(t *testing.T, limit time.Duration) {
	t.Helper()
	c.stop()
	o := c.outcome()
	t.Logf("%d requests succeeded and %d failed; the slowest took %v", o.succeeded, o.failed, o.slowest.Round(time.Millisecond))
	if o.failed > 0 || o.succeeded == 0 || o.slowest > limit {
		t.Errorf("want every request to succeed within %v; last error: %s", limit, o.lastError)
	}
}
