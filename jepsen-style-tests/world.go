package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/jepsen-style-tests/host"
	"github.com/forestall/forestall/jepsen-style-tests/lan"
)

var servers = []string{"s1", "s2", "s3"}

// diskSize has room for two databases and a drill. Disks are sparse.
const diskSize = 2 << 30

// The ID of the HTTP service's group, and its port at the routers.
const shop, shopPort = "shop", "8080"

// world is a cluster on simulated hosts, with databases and a shop.
type world struct {
	*localcluster.Cluster
	lan         *lan.Switch
	hosts       map[string]*host.Host
	journals    map[string]*journal // of the agents
	scenario    scenario
	engine      engine
	databases   []database
	shopAddress string
	backups     bool // the databases archive their WAL
}

// build boots the hosts and starts the cluster and its groups in dir, which must be empty. The
// caller must call down, even after an error.
func build(ctx context.Context, bin, dir string, e engine, seed uint64, ipv6, backups bool) (*world, error) {
	w := &world{lan: lan.New(seed), hosts: map[string]*host.Host{}, journals: map[string]*journal{}, scenario: scenarioOf(seed), engine: e, backups: backups}
	environments := w.scenario.environments()
	names := append(slices.Concat(slices.Collect(maps.Values(environments))...), localcluster.Operator)
	slices.Sort(names)
	for i, name := range names {
		h := &host.Host{Name: name, Port: i + 1, LAN: w.lan, IPv6: ipv6, Home: filepath.Join(dir, name)}
		if name != localcluster.Operator {
			h.Size = diskSize
		}
		w.hosts[name] = h
		if err := h.Boot(); err != nil {
			return w, err
		}
	}
	routers := w.scenario.routers()
	for _, db := range w.scenario.databases() {
		w.databases = append(w.databases, w.withFronts(db))
	}
	w.shopAddress = net.JoinHostPort(w.hosts[routers[0]].Address(), shopPort)
	var err error
	w.Cluster, err = localcluster.Up(ctx, localcluster.Config{
		Bin: bin, Dir: dir,
		On: func(name string) localcluster.Host {
			if j := w.journals[name]; j != nil {
				return journaled{w.hosts[name], j}
			}
			return w.hosts[name]
		},
	})
	if err != nil {
		return w, err
	}
	if _, err := w.ApplyEnvironment(ctx, &forestallpb.ApplyEnvironmentRequest{Environment: &forestallpb.Environment{Id: "callers", FailureDomain: []string{"lan", "callers"}}}); err != nil {
		return w, err
	}
	for environment, hosts := range environments {
		for _, name := range hosts[1:] {
			j, err := newJournal(filepath.Join(dir, name))
			if err != nil {
				return w, err
			}
			w.journals[name] = j
			if err := w.StartAgent(ctx, name, environment); err != nil {
				return w, err
			}
		}
	}
	if err := w.UntilConnected(ctx, time.Minute, len(w.Agents)); err != nil {
		return w, err
	}
	return w, w.populate(ctx)
}

// populate places all groups and waits until each has its standbys.
func (w *world) populate(ctx context.Context) error {
	if err := errors.Join(os.WriteFile(w.secret(), []byte(rand.Text()+"\n"), 0o600), w.engine.setUp(w)); err != nil {
		return err
	}
	wildcard := w.wildcard()
	var specs []string
	for _, db := range w.databases {
		specs = append(specs, w.databaseSpec(db, net.JoinHostPort(wildcard, db.port)))
	}
	for _, text := range append(specs, fmt.Sprintf(shopGroup, shop, w.Bin, net.JoinHostPort(wildcard, shopPort), strings.Join(w.scenario.routers(), ", "))+tunedPolicy) {
		if _, err := w.Apply(ctx, text); err != nil && !errors.Is(err, context.DeadlineExceeded) { // a busy machine may need longer
			return err
		}
	}
	if err := w.healthy(ctx, 3*time.Minute); err != nil {
		return err
	}
	for _, db := range w.databases {
		if err := w.prepare(ctx, db); err != nil {
			return err
		}
		if w.backups {
			if err := w.backUp(ctx, db); err != nil {
				return err
			}
		}
	}
	return nil
}

// withFronts returns db with its address at each router.
func (w *world) withFronts(db database) database {
	for _, name := range w.scenario.routers() {
		db.fronts = append(db.fronts, net.JoinHostPort(w.hosts[name].Address(), db.port))
	}
	return db
}

// wildcard returns the address on which routers listen.
func (w *world) wildcard() string {
	if w.hosts[localcluster.Operator].IPv6 {
		return "::"
	}
	return "0.0.0.0"
}

// prepare creates the clients' table and account, as soon as db accepts writes.
func (w *world) prepare(ctx context.Context, db database) error {
	return local.Until(ctx, time.Minute, "table in "+db.id, func(ctx context.Context) (bool, error) {
		err := w.engine.prepare(ctx, w, db)
		return err == nil, err
	})
}

// secret returns the databases' password file.
func (w *world) secret() string { return filepath.Join(w.Dir, "secret") }

const shopGroup = `schema: forestall.group/v1
id: %s
kind: service
driver: process
writer_policy: multi
home: east
process:
  command: [%s/shop, serve, --listen, "${address}", --data, "${data}", --source, "${source}"]
probes:
  - {name: work, type: http, http: {path: /healthz, body: shop ok}}
listen: {address: %q, nodes: [%s]}
standbys:
  - {when: {always: true}, environment: west}
`

// healthy waits until the cluster has fully recovered: three servers with a leader, all agents
// connected, and all standbys of every group ready.
func (w *world) healthy(ctx context.Context, limit time.Duration) error {
	return local.Until(ctx, limit, "good health", func(ctx context.Context) (bool, error) {
		ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
		defer cancel()
		s, err := w.GetStatus(ctx, &forestallpb.GetStatusRequest{})
		if err != nil {
			return false, err
		}
		if s.GetQuorumAtRisk() || int(s.GetNodesConnected()) != len(w.Agents) {
			return false, fmt.Errorf("leader %s, quorum at risk %t, %d nodes connected", s.GetLeader(), s.GetQuorumAtRisk(), s.GetNodesConnected())
		}
		for _, db := range w.databases {
			if _, _, err := w.protected(ctx, db.id, db.copies); err != nil {
				return false, err
			}
		}
		if _, _, err = w.protected(ctx, shop, 2); err != nil {
			err = errors.Join(err, w.cancelShopSwitchover(ctx))
		}
		return err == nil, err
	})
}

// cancelShopSwitchover ends a predictive move that a fault has caused, because its canary and ramp take many minutes.
func (w *world) cancelShopSwitchover(ctx context.Context) error {
	r, err := w.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: shop})
	if err != nil || r.GetGroup().GetOperation() == "" {
		return err
	}
	running, err := w.GetOperation(ctx, &forestallpb.GetOperationRequest{Id: r.GetGroup().GetOperation()})
	if op := running.GetOperation(); op.GetKind() == string(forestall.Switchover) && op.GetState() == string(forestall.Running) {
		_, err = w.CancelOperation(ctx, &forestallpb.CancelOperationRequest{Id: op.GetId(), Reason: "the fault has ended"})
	}
	return err
}

// protected returns a group's active resource and its ready standbys, which for a database
// are also synchronous. It fails if they are fewer than copies, or an operation is running.
func (w *world) protected(ctx context.Context, group string, copies int) (active *forestallpb.Resource, standbys []*forestallpb.Resource, err error) {
	r, err := w.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: group})
	if err != nil {
		return nil, nil, err
	}
	g := r.GetGroup()
	held := g.GetSync().GetHeld()
	for _, r := range g.GetResources() { // use the role instead of the state, because a busy machine makes many resources Degraded
		switch {
		case r.GetPhase() != string(forestall.Steady):
		case r.GetRole() == string(forestall.RoleWriter), r.GetRole() == string(forestall.RoleServing):
			active = r
		case r.GetRole() != string(forestall.RoleStandby) || r.GetReadyAt() == nil:
		case g.GetSpec().GetPostgres().GetSync()+g.GetSpec().GetMysql().GetSync() == 0 || held.GetK() > 0 && slices.Contains(held.GetMembers(), r.GetId()):
			standbys = append(standbys, r)
		}
	}
	if active == nil || len(standbys) < copies-1 || g.GetOperation() != "" {
		return nil, nil, fmt.Errorf("%s: %v; synchronous: %v: %s", group, g.GetResources(), held, r.GetDecision().GetReason())
	}
	return active, standbys, nil
}

// others returns the cluster's hosts except the given ones.
func (w *world) others(than ...string) (out []string) {
	for _, name := range slices.Sorted(maps.Keys(w.hosts)) {
		if name != localcluster.Operator && !slices.Contains(than, name) {
			out = append(out, name)
		}
	}
	return out
}

// supervise restarts exited servers and agents on running hosts, as systemd would.
func (w *world) supervise() error {
	for name, h := range w.hosts {
		p := w.Agents[name]
		if p == nil {
			p = w.Server(name)
		}
		if p == nil || p.Running() || !h.Up() {
			continue
		}
		if err := p.Start(); err != nil {
			return err
		}
	}
	return nil
}

// down stops every host and all of its processes.
func (w *world) down() error {
	var errs []error
	if w.Cluster != nil && w.Client != nil {
		errs = append(errs, w.Close())
	}
	for _, h := range w.hosts {
		errs = append(errs, h.Scrap())
	}
	for _, j := range w.journals {
		errs = append(errs, j.close())
	}
	w.lan.Close()
	return errors.Join(errs...)
}
