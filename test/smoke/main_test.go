//go:build smoke

package smoke

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/internal/testkit/testdir"
	"github.com/forestall/forestall/internal/testkit/timers"
)

func TestMain(m *testing.M) {
	timers.Coalesce()
	m.Run()
}

// programs returns the directory of the built programs, and fails the test if one is missing.
func programs(t *testing.T) string {
	t.Helper()
	bin, err := filepath.Abs("../../bin")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"forestall-server", "forestall-agent", "forestall", "shop"} {
		if _, err := os.Stat(filepath.Join(bin, name)); err != nil {
			t.Fatalf("%v: the smoke tests run the built programs: make build", err)
		}
	}
	return bin
}

// tempDir returns a directory for one cluster. It is kept if the test fails.
func tempDir(t *testing.T) string {
	t.Helper()
	return testdir.New(t, "smoke")
}

// up starts a cluster that stops when the test ends.
func up(t *testing.T, cfg localcluster.Config) *localcluster.Cluster {
	t.Helper()
	cfg.Bin = programs(t)
	if cfg.Dir == "" {
		cfg.Dir = tempDir(t)
	}
	c, err := localcluster.Up(t.Context(), cfg)
	t.Cleanup(func() { c.Down(); checkFilesDocumented(t, c.Dir) })
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// checkFilesDocumented checks that docs/reference/cluster.md lists every file that the servers and
// agents left in dir. That page describes the effect of each file's corruption.
func checkFilesDocumented(t *testing.T, dir string) {
	t.Helper()
	page, err := os.ReadFile("../../docs/reference/cluster.md")
	if err != nil {
		t.Fatal(err)
	}
	_, page, _ = bytes.Cut(page, []byte("\n## Files on disk\n"))
	names := regexp.MustCompile("`([^` ]+)`").FindAllSubmatch(page, -1)
	listed := func(path string) bool {
		parts := strings.Split(path, "/")
		return slices.ContainsFunc(names, func(m [][]byte) bool {
			n := min(len(parts), 1+bytes.Count(m[1], []byte("/")))
			ok, err := filepath.Match(string(m[1]), strings.Join(parts[len(parts)-n:], "/"))
			return ok && err == nil
		})
	}
	locks, err := filepath.Glob(filepath.Join(dir, "*", "lock")) // each data directory has a lock file
	if err != nil || len(locks) == 0 {
		t.Errorf("no data directory in %s, %v", dir, err)
	}
	for _, lock := range locks {
		if err := filepath.WalkDir(filepath.Dir(lock), func(path string, e fs.DirEntry, err error) error {
			name, _ := filepath.Rel(dir, path)
			name = strings.TrimSuffix(name, ".new") // the process was killed while it replaced this file
			name = strings.TrimSuffix(name, ".reserve")
			switch {
			case err != nil:
				return err
			case e.IsDir() && listed(name):
				return fs.SkipDir
			case e.Type().IsRegular() && !listed(name):
				t.Errorf("%s is in no table of docs/reference/cluster.md", name)
			}
			return nil
		}); err != nil {
			t.Error(err)
		}
	}
}

// shop returns the spec of a group with one shop instance, which the router on node serves at
// listen. policy is flow-style YAML without the braces.
func shop(t *testing.T, id, listen, node, policy string) string {
	t.Helper()
	return fmt.Sprintf(`schema: forestall.group/v1
id: %s
kind: service
driver: process
writer_policy: multi
home: east
process:
  command: [%s/shop, serve, --listen, "${address}", --data, "${data}"]
probes:
  - {name: work, type: http, http: {path: /healthz, body: shop ok}}
listen: {address: %q, nodes: [%s]}
policy: {%s}
`, id, programs(t), listen, node, policy)
}

// serve applies a shop spec and waits for the first response through the router.
func serve(t *testing.T, c *localcluster.Cluster, listen, document string) *forestallpb.Resource {
	t.Helper()
	active, err := c.Apply(t.Context(), document)
	if err != nil {
		t.Fatal(err)
	}
	if err := local.Until(t.Context(), 10*time.Second, "response through the router", func(ctx context.Context) (bool, error) { return shopResponds(ctx, listen) }); err != nil {
		t.Fatal(err)
	}
	return active
}

// port returns a free loopback address.
func port(t *testing.T) string {
	t.Helper()
	p, err := local.Ports(1)
	if err != nil {
		t.Fatal(err)
	}
	return p[0]
}

// result is the exit code and output of a command.
type result struct {
	code        int
	out, errout string
}

// run runs a command and kills it after a minute.
func run(t *testing.T, cmd *exec.Cmd) result {
	t.Helper()
	var out, errout bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errout
	timer := time.AfterFunc(time.Minute, func() { _ = cmd.Process.Kill() })
	defer timer.Stop()
	err := cmd.Run()
	if exit := (*exec.ExitError)(nil); err != nil && !errors.As(err, &exit) {
		t.Fatal(err)
	}
	return result{cmd.ProcessState.ExitCode(), out.String(), errout.String()}
}

// must runs a command that has to succeed, and returns its standard output.
func must(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	r := run(t, cmd)
	if r.code != 0 {
		t.Fatalf("%s: exit %d\n%s%s", strings.Join(cmd.Args, " "), r.code, r.out, r.errout)
	}
	return r.out
}

// shopResponds reports whether a request to the shop at address succeeds.
func shopResponds(ctx context.Context, address string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+address+"/items/stock-00007", nil)
	if err != nil {
		return false, err
	}
	req.Close = true
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return false, err
	}
	defer res.Body.Close()
	return res.StatusCode == http.StatusOK, fmt.Errorf("%s", res.Status)
}

// tally is the final report of `shop load`.
type tally struct {
	Final  bool   `json:"final"`
	Sent   int    `json:"sent"`
	OK     int    `json:"ok"`
	Failed int    `json:"failed"`
	Lost   int    `json:"lost"`
	Error  string `json:"error"`
}

// load sends 200 requests per second to address until the returned function is called.
func load(t *testing.T, dir, address string) (finish func() tally) {
	t.Helper()
	p := &local.Process{Name: "load", Args: []string{filepath.Join(programs(t), "shop"), "load", "--target", address, "--rate", "200", "--timeout", "2s"}, Log: filepath.Join(dir, "load.log")}
	if err := p.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Kill)
	return func() tally {
		p.Stop(20 * time.Second)
		lines := strings.Split(strings.TrimSpace(p.Output()), "\n")
		var last tally
		if err := json.Unmarshal([]byte(lines[len(lines)-1]), &last); err != nil || !last.Final {
			t.Fatalf("the load generator printed no final report: %v: %s", err, lines[len(lines)-1])
		}
		return last
	}
}

// operations returns the kind, group and state of every operation.
func operations(t *testing.T, c *localcluster.Cluster) []string {
	t.Helper()
	r, err := c.ListOperations(t.Context(), &forestallpb.ListOperationsRequest{})
	if err != nil {
		t.Fatal(err)
	}
	var out []string
	for _, o := range r.GetOperations() {
		out = append(out, fmt.Sprintf("%s %s %s", o.GetKind(), o.GetGroup(), o.GetState()))
	}
	return out
}

// wait sleeps for d, and fails the test if its context ends first.
func wait(t *testing.T, d time.Duration) {
	t.Helper()
	select {
	case <-t.Context().Done():
		t.Fatal(t.Context().Err())
	case <-time.After(d):
	}
}
