//go:build smoke

package smoke

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
)

// restartedPair is a PostgreSQL pair with the default policy apart from autonomy.
// It has one client session, through the router of a third node.
type restartedPair struct {
	*localcluster.Cluster
	t       *testing.T
	listen  string
	session *pgx.Conn
	before  []string // operations that placed the group
}

func newRestartedPair(t *testing.T, c *localcluster.Cluster, secret string) *restartedPair {
	p := &restartedPair{Cluster: c, t: t, listen: port(t)}
	_, err := c.Apply(t.Context(), fmt.Sprintf(`schema: forestall.group/v1
id: db
kind: database
driver: postgres
home: east
postgres: {password_file: %s, sync: 1, sync_policy: degrade_after 30s, hba: ["host all postgres 127.0.0.1/32 trust"]}
listen: {address: %q, nodes: [c1], protocol: postgres}
standbys: [{when: {always: true}, environment: west}]
policy: {autonomy: auto, on_failure: {grace: 3s}}
`, secret, p.listen))
	p.check(err)
	awaitPair(t, c)
	p.session, err = pgx.Connect(t.Context(), superuser(p.listen))
	p.check(err)
	_, err = p.session.Exec(t.Context(), "CREATE TABLE t (n int)")
	p.check(err)
	p.before = p.repairs()
	return p
}

func (p *restartedPair) check(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

func (p *restartedPair) repairs() []string {
	return slices.DeleteFunc(operations(p.t, p.Cluster), func(op string) bool { return strings.HasPrefix(op, "drill") })
}

// write fails the test if the session breaks or an operation starts within d.
func (p *restartedPair) write(d time.Duration) {
	p.t.Helper()
	ctx, cancel := context.WithTimeout(p.t.Context(), d+20*time.Second)
	defer cancel()
	for end := time.Now().Add(d); time.Now().Before(end); wait(p.t, 100*time.Millisecond) {
		_, err := p.session.Exec(ctx, "INSERT INTO t VALUES (1)")
		p.check(err)
	}
	if now := p.repairs(); !slices.Equal(now, p.before) {
		p.t.Fatalf("operations %v, want only %v", now, p.before)
	}
}

func (p *restartedPair) stop(node string) { p.Agents[node].Stop(20 * time.Second) }

func (p *restartedPair) start(node string) {
	p.t.Helper()
	p.check(p.Agents[node].Start())
	p.check(p.UntilConnected(p.t.Context(), 30*time.Second, 3))
}

func (p *restartedPair) untilFailover() {
	p.t.Helper()
	began := time.Now()
	p.check(local.Until(p.t.Context(), time.Minute, "a failover to w1", func(ctx context.Context) (bool, error) {
		g, err := p.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: "db"})
		return slices.ContainsFunc(g.GetGroup().GetResources(), func(r *forestallpb.Resource) bool {
			return r.GetNode() == "w1" && r.GetRole() == string(forestall.RoleWriter)
		}), errors.Join(err, errors.New(g.GetDecision().GetReason()))
	}))
	p.t.Logf("failed over after %s", time.Since(began).Round(100*time.Millisecond))
}

func TestAgentRestartKeepsPrimaryRunning(t *testing.T) {
	c, secret, _ := databaseCluster(t)
	p := newRestartedPair(t, c, secret)
	p.stop("e1")
	p.write(6 * time.Second)
	leader, err := c.Leader(t.Context(), "")
	p.check(err)
	c.Server(leader).Kill()
	p.write(8 * time.Second)
	p.start("e1")
	p.write(2 * time.Second)

	// A host that dies while its agent is stopped is replaced without waiting for
	// restart_grace, which is 5 minutes.
	p.stop("e1")
	killNode(t, c, c.Dir, "e1")
	p.untilFailover()
}

// TestAgentUpgradeKeepsPrimaryRunning starts with the previous release's agent,
// whose guardians the current agent replaces. It then downgrades and upgrades that agent again.
func TestAgentUpgradeKeepsPrimaryRunning(t *testing.T) {
	from := releasedPrograms(t)
	c, secret, _ := databaseCluster(t)
	agent, config := c.Agents["e1"], filepath.Join(c.Dir, "e1.yaml")
	current := agent.Args[0]
	replaceWithRelease(t, c, "e1", from)
	p := newRestartedPair(t, c, secret)
	guardians := func(program string) []int {
		return slices.DeleteFunc(local.Below(c.Dir), func(pid int) bool {
			command := local.Command(pid)
			return !strings.HasPrefix(command, program+" guardian") || !strings.Contains(command, filepath.Join(c.Dir, "e1", "guardian"))
		})
	}
	previous := agent.Args[0]
	if old := guardians(previous); len(old) != 2 {
		t.Fatalf("guardians of the previous release: %v", old)
	}

	p.write(2 * time.Second)
	p.stop("e1")
	p.write(12 * time.Second)
	agent.Args[0] = current
	p.start("e1")
	p.check(local.Until(t.Context(), time.Minute, "the replacement of both guardians", func(context.Context) (bool, error) {
		p.write(100 * time.Millisecond)
		return len(guardians(previous)) == 0 && len(guardians(current)) == 2, nil
	}))
	replaced := guardians(current)
	for _, program := range []string{previous, current} {
		p.stop("e1")
		agent.Args[0] = program
		p.start("e1")
		p.write(12 * time.Second)
	}

	text, err := os.ReadFile(config)
	p.check(err)
	p.check(os.WriteFile(config, append(text, "\nrestart_grace: 10s\n"...), 0o600)) // from the next start
	for _, node := range []string{"w1", "e1"} {
		p.stop(node)
		p.write(45 * time.Second)
		p.start(node)
		awaitPair(t, c)
	}
	p.write(12 * time.Second)
	if now := guardians(current); !slices.Equal(now, replaced) {
		t.Fatalf("guardians %v were replaced again, by %v", replaced, now)
	}

	// An agent that does not return loses its primary after restart_grace.
	p.stop("e1")
	p.write(8 * time.Second)
	p.untilFailover()
}
