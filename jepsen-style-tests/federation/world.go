package main

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	dice "math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
	"github.com/forestall/forestall/internal/testkit/history"
	"github.com/forestall/forestall/jepsen-style-tests/host"
	"github.com/forestall/forestall/jepsen-style-tests/lan"
)

const (
	oneWay   = 40 * time.Millisecond
	diskSize = 1 << 30 // sparse
	patience = 4 * time.Minute
)

// site is a datacenter with three servers, one agent and a host for clients, or the witness.
type site struct {
	*localcluster.Cluster // nil for the witness
	name                  string
	hosts                 map[string]*host.Host
	processes             []*local.Process // named like their hosts
}

func (s *site) node() string       { return s.name + "-1" }
func (s *site) client() *host.Host { return s.hosts[localcluster.Operator] }

// router returns the address of a port on the site's agent.
func (s *site) router(port string) string { return net.JoinHostPort(s.hosts[s.node()].Address(), port) }

// output runs a program on the client host, and returns its standard output.
func (s *site) output(program string, args ...string) (string, error) {
	var out bytes.Buffer
	cmd := s.Command(program, args...)
	cmd.Stdout, cmd.Stderr = &out, os.Stdout
	err := s.client().Start(cmd.Start)
	if err == nil {
		err = cmd.Wait()
	}
	return out.String(), err
}

// cli runs and shows a command of the CLI.
func (s *site) cli(line string) error {
	fmt.Printf("\n%s$ forestall %s\n", s.name, line)
	out, err := s.output("forestall", append(strings.Fields(line), "--yes")...)
	fmt.Print(out)
	return err
}

// powerOff cuts the power of all hosts except the clients'.
func (s *site) powerOff() (err error) {
	for _, p := range s.processes {
		err = errors.Join(err, s.hosts[p.Name].LosePower())
	}
	return err
}

type world struct {
	bin, dir            string
	dice                *dice.Rand
	lan                 *lan.Switch
	sites               []*site
	east, west, witness *site
	ports               int // of the switch, in use

	ledger      func(more string) string // returns the database's spec
	afterRepair func() error             // undoes the current round's change of that spec
}

func (w *world) addSite(name string, hosts ...string) (*site, error) {
	s := &site{name: name, hosts: map[string]*host.Host{}}
	w.sites = append(w.sites, s)
	return s, w.addHosts(s, hosts...)
}

func (w *world) addHosts(s *site, hosts ...string) (err error) {
	for _, id := range hosts {
		w.ports++
		h := &host.Host{Name: s.name + "." + id, Port: w.ports, LAN: w.lan, Home: filepath.Join(w.dir, s.name, id)}
		if s.hosts[id] = h; id != localcluster.Operator {
			h.Size = diskSize
		}
		err = errors.Join(err, h.Boot())
	}
	w.cut(nil)
	return err
}

func (w *world) addDatacenter(ctx context.Context, name string) (*site, error) {
	s, err := w.addSite(name, "s1", "s2", "s3", name+"-1", localcluster.Operator)
	if err != nil {
		return s, err
	}
	s.Cluster, err = localcluster.Up(ctx, localcluster.Config{
		Name: name, Bin: w.bin, Dir: filepath.Join(w.dir, name), On: func(id string) localcluster.Host { return s.hosts[id] },
		More: map[string]string{s.node(): fmt.Sprintf("dns: {listen: %q, zone: db.test, groups: [ledger]}\n", s.router("53"))},
	})
	if err != nil {
		return s, err
	}
	if _, err := s.ApplyEnvironment(ctx, &forestallpb.ApplyEnvironmentRequest{Environment: &forestallpb.Environment{Id: "main", FailureDomain: []string{"main"}}}); err != nil {
		return s, err
	}
	if err := s.StartAgent(ctx, s.node(), "main"); err != nil {
		return s, err
	}
	s.processes = slices.Concat(slices.Collect(maps.Values(s.Agents)), s.Servers)
	return s, s.UntilConnected(ctx, patience, 1)
}

// build starts a database in east, federates the clusters, and then gives it a standby in west.
func (w *world) build(ctx context.Context) (err error) {
	w.lan = lan.New(w.dice.Uint64())
	if w.east, err = w.addDatacenter(ctx, "east"); err != nil {
		return err
	}
	secret, passes := filepath.Join(w.dir, "secret"), filepath.Join(w.dir, "callers.pgpass")
	if err := errors.Join(os.WriteFile(secret, []byte(rand.Text()), 0o600), os.WriteFile(passes, []byte("*:*:*:"+history.Role+":unused\n"), 0o600)); err != nil {
		return err
	}
	w.ledger = func(more string) string {
		return fmt.Sprintf(ledgerSpec, passes, secret, history.Role, w.east.client().Network()) + more
	}
	if err := w.apply("ledger", w.ledger("")); err != nil {
		return err
	}
	if w.west, err = w.addDatacenter(ctx, "west"); err != nil {
		return err
	}
	if err := w.federate(ctx); err != nil {
		return err
	}
	if _, err := w.east.UntilServing(ctx, patience, "ledger"); err != nil {
		return err
	}
	if err := errors.Join(w.east.cli("snapshot save "+w.east.snapshot()), w.west.cli("snapshot save "+w.west.snapshot())); err != nil {
		return err
	}
	if err := history.Prepare(ctx, dsn("postgres", w.east.router("5432")), w.east.client().Dial); err != nil {
		return err
	}
	if err := errors.Join(w.apply("ledger", w.ledger(remoteStandby)), w.apply("shop", fmt.Sprintf(shopSpec, w.bin))); err != nil {
		return err
	}
	return errors.Join(w.settle(ctx), w.west.cli("federation status"))
}

func (w *world) federate(ctx context.Context) error {
	servers := strings.Join(w.east.Addresses, ",")
	token, err := w.east.output("forestall", "federation", "token", "west", "--share", "main")
	if err != nil {
		return err
	}
	if err := w.west.cli("federation join " + strings.TrimSpace(token) + " --servers " + servers + " --share main"); err != nil {
		return err
	}
	if token, err = w.east.output("forestall", "federation", "token", "witness"); err != nil {
		return err
	}
	if w.witness, err = w.addSite("witness", "witness"); err != nil {
		return err
	}
	h := w.witness.hosts["witness"]
	config := fmt.Sprintf("id: witness\nwitness: true\ndata_dir: %s\nlisten: %s:7501\nservers: [%q]\njoin_token: %s", h.Home, h.Address(), w.east.Addresses[0], token)
	p := &local.Process{Name: "witness", Args: []string{filepath.Join(w.bin, "forestall-server"), "-config", h.Home + ".yaml"}, Log: h.Home + ".log", On: h.Start}
	w.witness.processes = []*local.Process{p}
	if err := errors.Join(os.WriteFile(h.Home+".yaml", []byte(config), 0o600), p.Start()); err != nil {
		return err
	}
	return local.Until(ctx, patience, "witness", func(ctx context.Context) (bool, error) {
		r, err := w.east.Federation().GetFederation(ctx, &forestallpb.GetFederationRequest{})
		return r.GetAutomaticFailover(), err
	})
}

func (w *world) apply(name, spec string) error {
	file := filepath.Join(w.dir, name+".yaml")
	return errors.Join(os.WriteFile(file, []byte(spec), 0o600), w.east.cli("group apply -f "+file))
}

// The database keeps the default timers for failure detection and leases. Only the pauses between
// moves are shorter.
const ledgerSpec = `schema: forestall.group/v1
id: ledger
kind: database
driver: postgres
home: main
listen: {address: "0.0.0.0:5432", protocol: postgres, tls: refuse, pass_file: %s, hold_for: 10s}
policy: {autonomy: auto, prediction: "off", hold_down: 2s, cool_down: 1s}
postgres:
  password_file: %s
  hba: ["host all postgres,%s %s trust"]
  settings: {shared_buffers: 16MB}
`

const remoteStandby = `  sync: 1
  sync_policy: degrade_after 5s
` + westStandby

const asyncStandby = "  sync: 0\n" + westStandby

const westStandby = `standbys:
  - {environment: west.main, when: {always: true}}
`

const shopSpec = `schema: forestall.group/v1
id: shop
kind: service
driver: process
writer_policy: multi
home: main
process:
  command: ["${artifact}/shop", serve, --listen, "${address}", --data, "${data}", --source, "${source}"]
  artifact: %s
  limits: {memory: 256MiB}
  ready: {path: /ready, body: ready}
probes:
  - {name: work, type: http, http: {path: /healthz, body: shop ok}}
listen: {address: "0.0.0.0:8080", protocol: http}
standbys:
  - {environment: west.main}
policy:
  autonomy: auto
  horizon: 60s
  hold_down: 2s
  cool_down: 1h
  drill_age: 0s
  canary: {soak: 2s}
  ramp: {steps: [50, 100], soak: 2s}
`

func dsn(role, address string) string {
	return "postgres://" + role + "@" + address + "/postgres?sslmode=disable"
}

// cut breaks the WAN links for which broken returns true, and repairs the others.
func (w *world) cut(broken func(from, to *site) bool) {
	for _, from := range w.sites {
		for _, to := range w.sites {
			for _, a := range from.hosts {
				for _, b := range to.hosts {
					if from != to {
						w.lan.Set(a.Port, b.Port, lan.Link{Delay: oneWay, Cut: broken != nil && broken(from, to)})
					}
				}
			}
		}
	}
}

func (w *world) isolate(s *site) { w.cut(func(from, to *site) bool { return from == s || to == s }) }

// repair undoes all faults.
func (w *world) repair() (err error) {
	w.cut(nil)
	for _, s := range w.sites {
		for _, p := range s.processes {
			if h := s.hosts[p.Name]; !h.Up() {
				err = errors.Join(err, h.Boot(), p.Start())
			} else if !p.Running() {
				err = errors.Join(err, fmt.Errorf("%s of %s exited unexpectedly", p.Name, s.name))
			}
		}
	}
	return err
}

// down stops all hosts, and keeps the logs.
func (w *world) down() error {
	out := filepath.Join(w.bin, "federation-logs")
	err := os.MkdirAll(out, 0o755)
	for _, s := range w.sites {
		for _, p := range s.processes {
			err = errors.Join(err, os.WriteFile(filepath.Join(out, s.name+"-"+p.Name+".log"), []byte(p.Output()), 0o600))
		}
		if s.Cluster != nil && s.Client != nil {
			err = errors.Join(err, s.Close())
		}
		for _, h := range s.hosts {
			err = errors.Join(err, h.Scrap())
		}
	}
	w.lan.Close()
	fmt.Println("logs are in", out)
	return err
}
