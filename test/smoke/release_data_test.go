//go:build smoke

package smoke

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/internal/testkit/releasedata"
)

// TestRecordReleaseData runs a release with PostgreSQL, Redis, MariaDB and a service, and archives the
// files that it stored for package releasedata. If the release supports federation, a second
// datacenter and a cross-site group are added.
func TestRecordReleaseData(t *testing.T) {
	version := os.Getenv("FORESTALL_RELEASE_VERSION")
	if version == "" {
		t.Skip("writes test data: run make release-data")
	}
	archive := "../../internal/testkit/releasedata/testdata/" + version + ".tar.gz"
	if _, err := os.Stat(archive); err == nil {
		t.Skipf("%s exists: delete it to record it again", archive)
	}
	bin, dir := releasedPrograms(t), tempDir(t)
	release := filepath.Dir(bin)
	rebuildWithFrequentSnapshots(t, release)
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	formatV2 := version != "0.1.0"

	clusters := map[string]*localcluster.Cluster{}
	start := func(name string, agents map[string]string) *localcluster.Cluster {
		cfg := localcluster.Config{Name: name, Bin: bin, Released: true, Dir: filepath.Join(dir, name), Agents: agents}
		if formatV2 {
			cfg.More = map[string]string{"c1": "record: 1h\n"}
		}
		check(errors.Join(os.Chmod(dir, 0o711), os.Mkdir(cfg.Dir, 0o711))) // for the databases' users
		c, err := localcluster.Up(t.Context(), cfg)
		t.Cleanup(c.Down)
		check(err)
		clusters[name] = c
		return c
	}
	cli := func(c *localcluster.Cluster, args ...string) string {
		t.Helper()
		return strings.TrimSpace(must(t, c.Command("forestall", args...)))
	}
	service := func(id string) (listen, document string) { // its spec must not name this checkout
		listen = port(t)
		return listen, strings.ReplaceAll(shop(t, id, listen, "c1", "autonomy: auto"), programs(t), bin)
	}

	north := start("north", map[string]string{"c1": "east", "w1": "west"})
	listen, document := service("shop")
	serve(t, north, listen, document)
	secret, passes := filepath.Join(dir, "postgres-secret"), filepath.Join(dir, "pgpass")
	check(errors.Join(os.WriteFile(secret, []byte(rand.Text()), 0o600), os.WriteFile(passes, []byte("*:*:*:postgres:unused\n"), 0o600)))
	cache, _ := redis(t, dir, port(t), "c1")
	for _, document := range []string{database(secret, port(t), passes), strings.Replace(cache, "id: db", "id: cache", 1)} {
		_, err := north.Apply(t.Context(), document)
		check(err)
	}
	awaitPair(t, north)
	awaitPairIn(t, north, "cache", time.Minute)
	if _, err := os.Stat(filepath.Join(release, "drivers/mysql")); err == nil {
		file := filepath.Join(dir, "orders.yaml")
		check(os.WriteFile(file, fmt.Appendf(nil, mysqlPair, secret, port(t)), 0o600))
		cli(north, "group", "apply", "-f", file)
		awaitPairIn(t, north, "orders", 5*time.Minute)
	}
	cli(north, "group", "switchover", "db", "--reason", "release data", "--yes")
	awaitPair(t, north)
	_, err := north.SetHold(t.Context(), &forestallpb.SetHoldRequest{Mode: "pause", Scope: "group", Name: "shop", Reason: "release data"})
	check(err)

	if formatV2 {
		south := start("south", map[string]string{"r1": "west"})
		token := cli(north, "federation", "token", "south", "--share", "east", "--share", "west")
		cli(south, "federation", "join", token, "--servers", strings.Join(north.Addresses, ","), "--share", "west")
		_, document := service("remote")
		check(local.Until(t.Context(), time.Minute, "cross-site group", func(ctx context.Context) (bool, error) {
			_, err := north.Apply(ctx, document+"standbys:\n  - {when: {always: true}, environment: south.west}\n")
			return err == nil, err
		}))
		awaitPairIn(t, north, "remote", time.Minute)
		wait(t, 30*time.Second) // every server copies the federation log and takes a snapshot of it
	}

	manifest := releasedata.Manifest{Dir: dir, Datacenters: map[string]releasedata.Datacenter{}}
	var servers, agents []*local.Process
	for name, c := range clusters {
		cli(c, "snapshot", "save", filepath.Join(c.Dir, "saved.snapshot"))
		d := releasedata.Datacenter{Agents: slices.Sorted(maps.Keys(c.Agents)), Records: storedRecords(t, c), Epochs: map[string]uint64{}}
		groups, err := c.ListGroups(t.Context(), &forestallpb.ListGroupsRequest{})
		check(err)
		for _, g := range groups.GetGroups() {
			if g.GetSpec().GetWriterPolicy() == string(forestall.Single) {
				d.Epochs[g.GetSpec().GetId()] = g.GetEpoch()
			}
		}
		if formatV2 {
			d.Audit, err = releasedata.ReadAudit(t.Context(), c.Client)
			check(err)
		}
		manifest.Datacenters[name] = d
		servers, agents = append(servers, c.Servers...), slices.AppendSeq(agents, maps.Values(c.Agents))
	}
	stopTogether(servers) // first, so that they do not react to the missing agents
	stopTogether(agents)
	local.Sweep(dir)
	manifest.Stopped = time.Now().UTC()
	text, err := json.MarshalIndent(manifest, "", " ")
	check(errors.Join(err, os.WriteFile(filepath.Join(dir, releasedata.ManifestFile), text, 0o600)))

	models := []string{"learned.json.gz"}
	if formatV2 {
		models = append(models, "scorer.json")
	}
	must(t, exec.Command("tar", slices.Concat(
		[]string{"--create", "--gzip", "--file", archive, "--sort=name", "--owner=0", "--group=0", "--numeric-owner"},
		[]string{"--exclude=*.log", "--exclude=*/resources/*/*/*", "-C", dir, releasedata.ManifestFile}, slices.Sorted(maps.Keys(clusters)),
		[]string{"-C", filepath.Join(release, "scoring/consolidate")}, models,
	)...))
}

const mysqlPair = `schema: forestall.group/v1
id: orders
kind: database
driver: mysql
home: east
mysql:
  server: /usr/sbin/mariadbd
  password_file: %s
  settings: {innodb_buffer_pool_size: 32M, innodb_log_file_size: 16M}
  sync: 1
listen: {address: %q, nodes: [c1]}
standbys:
  - {environment: west, when: {always: true}}
policy: {autonomy: auto}
`

// rebuildWithFrequentSnapshots makes a release's server take a Raft snapshot after 16 entries
// instead of 8,192, so that a small data directory has one.
func rebuildWithFrequentSnapshots(t *testing.T, release string) {
	t.Helper()
	path := filepath.Join(release, "server/consensus/consensus.go")
	source, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	line := []byte("c.SnapshotThreshold = or(n.cfg.SnapshotThreshold, c.SnapshotThreshold)")
	if !bytes.Contains(source, line) {
		t.Fatalf("%s has no line %q", path, line)
	}
	if err := os.WriteFile(path, bytes.Replace(source, line, []byte("c.SnapshotThreshold, c.SnapshotInterval = 16, 5*time.Second"), 1), 0o600); err != nil {
		t.Fatal(err)
	}
	must(t, exec.Command("go", "build", "-C", release, "-o", "bin/forestall-server", "./cmd/server"))
}
