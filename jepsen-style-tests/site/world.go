package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/internal/testkit/history"
	"github.com/forestall/forestall/jepsen-style-tests/host"
	"github.com/forestall/forestall/jepsen-style-tests/lan"
)

// The hosts with agents. Server s1 is in east, s2 in west, and s3 at a third site.
var (
	east    = []string{"e1", "e2", "e3"}
	west    = []string{"w1", "w2", "w3"}
	failing = append([]string{"s1"}, east...)
)

const (
	diskSize = 2 << 30 // sparse
	patience = 3 * time.Minute
)

const serviceSpec = `schema: forestall.group/v1
id: %s
kind: service
driver: process
writer_policy: multi
home: east
process:
  command: [%s/shop, serve, --listen, "${address}", --data, "${data}"]
listen: {address: "0.0.0.0:%d"}
standbys:
  - {when: {always: true}, environment: west}
policy: {autonomy: auto}
`

// databaseSpec is the synchronous pair that the manual recommends.
const databaseSpec = `schema: forestall.group/v1
id: %s
kind: database
driver: postgres
home: east
postgres:
  password_file: %s
  sync: 1
  sync_policy: degrade_after 5s
  hba: ["host all postgres,%s %s trust"]
listen: {address: "0.0.0.0:%d", protocol: postgres, tls: refuse}
standbys:
  - {when: {always: true}, environment: west}
policy: {autonomy: auto}
`

// group is one availability group.
type group struct {
	id       string
	port     int
	database bool
	router   string // the host through which its clients connect
}

// world is the cluster and its hosts.
type world struct {
	*localcluster.Cluster
	bin, dir string
	lan      *lan.Switch
	hosts    map[string]*host.Host
	groups   []group
}

func newWorld(bin, dir string, services, databases int) *world {
	w := &world{bin: bin, dir: dir, lan: lan.New(1), hosts: map[string]*host.Host{}}
	for i := range databases {
		w.groups = append(w.groups, group{id: fmt.Sprint("db", i+1), port: 6001 + i, database: true, router: west[i%len(west)]})
	}
	for i := range services {
		w.groups = append(w.groups, group{id: fmt.Sprintf("web%02d", i+1), port: 8001 + i, router: west[i%len(west)]})
	}
	return w
}

func (w *world) address(g group) string {
	return net.JoinHostPort(w.hosts[g.router].Address(), strconv.Itoa(g.port))
}

func (w *world) dial(ctx context.Context, network, address string) (net.Conn, error) {
	return w.hosts[localcluster.Operator].Dial(ctx, network, address)
}

func dsn(role, address string) string {
	return "postgres://" + role + "@" + address + "/postgres?sslmode=disable"
}

// build starts the cluster and its groups, and makes s1 the leader.
func (w *world) build(ctx context.Context) (err error) {
	for i, name := range slices.Concat([]string{localcluster.Operator, "s1", "s2", "s3"}, east, west) {
		h := &host.Host{Name: name, Port: i + 1, LAN: w.lan, Home: filepath.Join(w.dir, name)}
		if name != localcluster.Operator {
			h.Size = diskSize
		}
		w.hosts[name] = h
		if err := h.Boot(); err != nil {
			return err
		}
	}
	agents := map[string]string{}
	for i := range east {
		agents[east[i]], agents[west[i]] = "east", "west"
	}
	w.Cluster, err = localcluster.Up(ctx, localcluster.Config{Bin: w.bin, Dir: w.dir, Agents: agents, On: func(name string) localcluster.Host { return w.hosts[name] }})
	if err != nil {
		return err
	}
	if err := w.populate(ctx); err != nil {
		return err
	}
	return local.Until(ctx, time.Minute, "s1 as the leader", func(ctx context.Context) (bool, error) {
		leader, err := w.Leader(ctx, "")
		if err == nil && leader != "s1" {
			_, err = w.TransferLeadership(ctx, &forestallpb.TransferLeadershipRequest{To: "s1", Reason: "the leader is lost with its environment"})
			return false, err
		}
		return err == nil, errors.Join(err, w.untilProtected(ctx))
	})
}

func (w *world) populate(ctx context.Context) error {
	secret := filepath.Join(w.dir, "secret")
	if err := os.WriteFile(secret, []byte(rand.Text()+"\n"), 0o600); err != nil {
		return err
	}
	for _, g := range w.groups {
		spec := fmt.Sprintf(serviceSpec, g.id, w.bin, g.port)
		if g.database {
			spec = fmt.Sprintf(databaseSpec, g.id, secret, history.Role, w.hosts[g.router].Network(), g.port)
		}
		if _, err := w.Apply(ctx, spec); err != nil && !errors.Is(err, context.DeadlineExceeded) { // untilProtected waits longer
			return err
		}
	}
	if err := w.untilProtected(ctx); err != nil {
		return err
	}
	for _, g := range w.groups {
		if !g.database {
			continue
		}
		if err := local.Until(ctx, time.Minute, "table in "+g.id, func(ctx context.Context) (bool, error) {
			err := history.Prepare(ctx, dsn("postgres", w.address(g)), w.dial)
			return err == nil, err
		}); err != nil {
			return err
		}
	}
	return nil
}

// untilProtected waits until every group is protected, and has a ready standby outside the
// environment in which it is active. It prints the progress.
func (w *world) untilProtected(ctx context.Context) error {
	var printed time.Time
	left := 0
	return local.Until(ctx, patience, "protection of every group", func(ctx context.Context) (bool, error) {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		var problems []error
		for _, g := range w.groups {
			if err := w.protected(ctx, g); err != nil {
				problems = append(problems, err)
			}
		}
		if len(problems) == 0 {
			return true, nil
		}
		if len(problems) != left && time.Since(printed) > 5*time.Second {
			printed, left = time.Now(), len(problems)
			fmt.Printf("%d of %d groups are protected; %.110s\n", len(w.groups)-len(problems), len(w.groups), problems[0])
		}
		time.Sleep(time.Second)
		return false, errors.Join(problems...)
	})
}

func (w *world) protected(ctx context.Context, g group) error {
	r, err := w.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: g.id})
	if err != nil {
		return err
	}
	environments := map[string]bool{}
	for _, m := range r.GetGroup().GetResources() {
		if m.GetPhase() == string(forestall.Steady) && m.GetHealth() != string(forestall.HealthFailed) {
			environments[m.GetEnvironment()] = true
		}
	}
	if p := r.GetGroup().GetProtection(); p.GetState() != string(forestall.Protected) || len(environments) < 2 {
		return fmt.Errorf("%s is %s (%s): %s", g.id, p.GetState(), p.GetReason(), r.GetDecision().GetReason())
	}
	return nil
}

// explain adds the latest decision of each unprotected group to err.
func (w *world) explain(ctx context.Context, err error) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	for _, g := range w.groups {
		err = errors.Join(err, w.protected(ctx, g))
	}
	return err
}

// powerOff cuts the power of east. Its hosts lose what they had not synced.
func (w *world) powerOff() error {
	errs := make([]error, len(failing))
	var all sync.WaitGroup
	for i, name := range failing {
		all.Go(func() { errs[i] = w.hosts[name].LosePower() })
	}
	all.Wait()
	return errors.Join(errs...)
}

// powerOn boots east and starts its server and agents, as systemd would.
func (w *world) powerOn() error {
	for _, name := range failing {
		p := w.Agents[name]
		if p == nil {
			p = w.Server(name)
		}
		if err := w.hosts[name].Reboot(); err != nil {
			return err
		}
		if err := p.Start(); err != nil {
			return err
		}
	}
	return nil
}

// down stops every host and all of its processes.
func (w *world) down() (err error) {
	if w.Cluster != nil && w.Client != nil {
		err = w.Close()
	}
	for _, h := range w.hosts {
		err = errors.Join(err, h.Scrap())
	}
	w.lan.Close()
	return err
}
