//go:build smoke

package smoke

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/internal/testkit/releasedata"
)

// TestReleasedDataOpensIntact runs a PostgreSQL pair and a service on a release,
// stops all servers and agents, and starts this build on their data directories. It then
// restores the release's snapshot on empty servers.
func TestReleasedDataOpensIntact(t *testing.T) {
	released, dir := releasedPrograms(t), tempDir(t)
	secret, passes, snapshot := filepath.Join(dir, "secret"), filepath.Join(dir, "pgpass"), filepath.Join(dir, "released.snapshot")
	if err := errors.Join(
		os.Chmod(dir, 0o711), // for PostgreSQL's user
		os.WriteFile(secret, []byte(rand.Text()+"\n"), 0o600),
		os.WriteFile(passes, []byte("*:*:*:postgres:unused\n"), 0o600),
	); err != nil {
		t.Fatal(err)
	}
	c, err := localcluster.Up(t.Context(), localcluster.Config{Bin: released, Released: true, Dir: dir, Agents: map[string]string{"c1": "east", "w1": "west"}})
	t.Cleanup(c.Down)
	if err != nil {
		t.Fatal(err)
	}
	cli := func(args ...string) string { t.Helper(); return must(t, c.Command("forestall", args...)) }

	web, db := port(t), port(t)
	serve(t, c, web, shop(t, "shop", web, "c1", ""))
	if _, err := c.Apply(t.Context(), database(secret, db, passes)); err != nil {
		t.Fatal(err)
	}
	awaitPair(t, c)
	cli("group", "switchover", "db", "--reason", "before the upgrade", "--yes")
	awaitPair(t, c)
	untilRows(t, db, "CREATE TABLE kept AS SELECT generate_series(1, 100) AS n", 100)
	if _, err := c.SetHold(t.Context(), &forestallpb.SetHoldRequest{Mode: "pause", Scope: "group", Name: "shop", Reason: "upgrade"}); err != nil {
		t.Fatal(err)
	}
	cli("snapshot", "save", snapshot)
	var summary, summaryNow any
	inspect := func(into *any) {
		if err := json.Unmarshal([]byte(cli("snapshot", "inspect", snapshot, "-o", "json")), into); err != nil {
			t.Fatal(err)
		}
	}
	inspect(&summary)
	before := storedRecords(t, c)
	epoch := epochOf(t, c)

	// Servers stop first, so that they do not react to the missing agents.
	agents := slices.Collect(maps.Values(c.Agents))
	stopTogether(c.Servers)
	stopTogether(agents)
	c.Bin = programs(t)
	startCurrent(t, c, agents)
	if err := local.Until(t.Context(), 30*time.Second, "response through the stored route, without servers", func(ctx context.Context) (bool, error) { return shopResponds(ctx, web) }); err != nil {
		t.Fatal(err)
	}
	startCurrent(t, c, c.Servers)
	if err := c.UntilConnected(t.Context(), time.Minute, len(agents)); err != nil {
		t.Fatal(err)
	}
	now := storedRecords(t, c)
	checkPreserved(t, "upgraded", before.Declared, now.Declared)
	checkPreserved(t, "upgraded", before.History, now.History)
	untilRows(t, db, "UPDATE kept SET n = n + 1", 100)
	if now := epochOf(t, c); now < epoch {
		t.Errorf("epoch fell from %d to %d", epoch, now)
	}
	if damaged, err := filepath.Glob(filepath.Join(dir, "*", "*.damaged")); err != nil || len(damaged) > 0 {
		t.Errorf("files set aside as damaged: %v, %v", damaged, err)
	}

	inspect(&summaryNow)
	checkPreserved(t, "snapshot inspect", summary, summaryNow)
	// Agents stay down: they would report their groups and hide a gap in the snapshot.
	stopTogether(c.Servers)
	stopTogether(agents)
	for _, s := range c.Servers {
		if err := os.RemoveAll(filepath.Join(dir, s.Name)); err != nil {
			t.Fatal(err)
		}
	}
	startCurrent(t, c, c.Servers)
	if err := c.UntilLeader(t.Context(), time.Minute); err != nil {
		t.Fatal(err)
	}
	cli("snapshot", "restore", snapshot, "--reason", "compatibility test", "--yes")
	checkPreserved(t, "restored", before.Declared, storedRecords(t, c).Declared)
}

// releasedPrograms returns the directory of the release's binaries.
func releasedPrograms(t *testing.T) string {
	t.Helper()
	root := os.Getenv("FORESTALL_RELEASE")
	if root == "" {
		t.Skip("needs a build of a release: run make upgrade-test")
	}
	return filepath.Join(root, "bin")
}

func stopTogether(processes []*local.Process) {
	var wg sync.WaitGroup
	for _, p := range processes {
		wg.Go(func() { p.Stop(20 * time.Second) })
	}
	wg.Wait()
}

// startCurrent starts stopped processes with the binaries in c.Bin.
func startCurrent(t *testing.T, c *localcluster.Cluster, processes []*local.Process) {
	t.Helper()
	for _, p := range processes {
		p.Args[0] = filepath.Join(c.Bin, filepath.Base(p.Args[0]))
		if err := p.Start(); err != nil {
			t.Fatal(err)
		}
	}
}

// untilRows retries a statement until it succeeds, and checks how many rows it wrote.
func untilRows(t *testing.T, listen, statement string, want int64) {
	t.Helper()
	var got int64
	err := local.Until(t.Context(), time.Minute, statement, func(ctx context.Context) (bool, error) {
		conn, err := pgx.Connect(ctx, superuser(listen))
		if err != nil {
			return false, err
		}
		defer conn.Close(ctx)
		tag, err := conn.Exec(ctx, statement)
		got = tag.RowsAffected()
		return err == nil, err
	})
	if err != nil || got != want {
		t.Fatalf("%s: %d rows, want %d: %v", statement, got, want, err)
	}
}

func storedRecords(t *testing.T, c *localcluster.Cluster) releasedata.Records {
	t.Helper()
	r, err := releasedata.Read(t.Context(), c.Client)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("%d declared and %d historical records", len(r.Declared), len(r.History))
	return r
}

func checkPreserved(t *testing.T, path string, before, now any) {
	t.Helper()
	if err := releasedata.Preserved(path, before, now); err != nil {
		t.Error(err)
	}
}

// replaceWithRelease restarts an agent as a node of the release whose programs are in from.
func replaceWithRelease(t *testing.T, c *localcluster.Cluster, node, from string) {
	t.Helper()
	killNode(t, c, c.Dir, node)
	file := filepath.Join(c.Dir, node+".yaml")
	config, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	config = bytes.Replace(config, []byte("workload_user: root\n"), nil, 1) // the release rejects its own default
	c.Agents[node].Args[0] = filepath.Join(from, "forestall-agent")
	if err := errors.Join(os.WriteFile(file, config, 0o600), os.RemoveAll(filepath.Join(c.Dir, node, "safe-defaults")), c.Agents[node].Start()); err != nil {
		t.Fatal(err)
	}
}
