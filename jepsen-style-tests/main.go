// Command jepsen-style-tests runs the built binaries on simulated hosts, with several
// database groups and an HTTP service. It injects faults, orders manual operations and
// checks what the clients observed. The control plane must be linearizable. Each
// database must have at most one primary, keep every acknowledged write, and accept
// writes again within a bounded time while the fault persists, as must the service. A stall
// within the tolerance must cost no session. At the end, a restored backup must have every
// acknowledged write. The seed selects the topology, the group spec and the faults.
//
// On MySQL and MariaDB, routine DBA statements precede each fault, and must not cause a new copy
// of a standby. Connection pools use up the primary's connections while its commits wait.
//
// `make jepsen` runs it for hours, and `make jepsen-short` runs it in CI. It needs
// root. See package host for how it cleans up.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/forestall/forestall/api/client"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/testkit/history"
	"github.com/forestall/forestall/jepsen-style-tests/host"
	"github.com/forestall/forestall/jepsen-style-tests/lan"
)

// control is the first round of each run. Its clients do stale reads while one server is cut
// off from the leader. The checker must find that history non-linearizable, which proves that
// it can detect violations.
const control = "control"

func main() {
	host.First()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:])
	stop()
	if err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintf(os.Stderr, "jepsen: %v\n", err)
		os.Exit(1)
	}
}

// suite is one run.
type suite struct {
	seed     uint64
	engine   engine
	backups  bool
	dir      string // working directory of the cluster; removed at the end
	out      string // directory of the report
	world    *world
	apis     []api // a client for all servers, followed by one for each server
	rounds   []round
	timeline timeline
	watchers *watchers
	shop     struct {
		tally
		began   time.Time
		seconds []history.Write // request outcomes, timed from began
	}
}

// api is a client of one server, or of all.
type api struct {
	*client.Client
	server string
}

func run(ctx context.Context, args []string) (err error) {
	fs := flag.NewFlagSet("jepsen", flag.ContinueOnError)
	bin := fs.String("bin", "bin", "directory of the built binaries")
	out := fs.String("out", "bin/jepsen", "directory for the report")
	seed := fs.Uint64("seed", uint64(time.Now().Unix()), "random seed for the topology, the group spec, the faults and the manual operations")
	lasts := fs.Duration("duration", 2*time.Minute, "how long to inject faults")
	ipv6 := fs.Bool("ipv6", false, "use only IPv6 addresses")
	backups := fs.Bool("backups", true, "archive the WAL, and restore the databases after the faults; needs pgBackRest")
	mysqld := fs.String("mysql", "", "absolute path of mysqld or mariadbd, to test it instead of PostgreSQL; implies -backups=false")
	only := fs.String("nemesis", "", "comma-separated faults to inject; empty selects all")
	fs.Usage = func() {
		fmt.Fprintf(fs.Output(), "usage: forestall-jepsen [flags]\n\n")
		fs.PrintDefaults()
		fmt.Fprintf(fs.Output(), "\nexample (one reproducible minute of two faults):\n  forestall-jepsen --seed 7 --nemesis leader-kill,disk-hung --duration 1m\n")
		fmt.Fprintf(fs.Output(), "\nnemeses:\n")
		for _, n := range nemeses(engineOf(*mysqld)) {
			fmt.Fprintf(fs.Output(), "  %-20s %s\n", n.name, n.description)
		}
	}
	if err := fs.Parse(args); err != nil {
		return err
	}
	if os.Getuid() != 0 {
		return errors.New("creating namespaces needs root; run this as root")
	}
	*backups = *backups && *mysqld == ""
	chosen, err := choose(engineOf(*mysqld), strings.FieldsFunc(*only, func(r rune) bool { return r == ',' }))
	if err != nil {
		return err
	}
	if chosen = slices.DeleteFunc(chosen, func(n nemesis) bool { return n.needsBackups && !*backups }); len(chosen) == 0 {
		return errors.New("the chosen faults need PostgreSQL and -backups")
	}
	if *bin, err = filepath.Abs(*bin); err != nil {
		return err
	}
	if *out, err = filepath.Abs(*out); err != nil {
		return err
	}
	clusters := max(*lasts/perScenario, 1)
	for i := range uint64(clusters) {
		s := &suite{seed: *seed + i, engine: engineOf(*mysqld), out: *out, backups: *backups}
		if i > 0 {
			s.out = filepath.Join(*out, fmt.Sprint("seed-", s.seed))
		}
		// A violation in one cluster must not shorten the run.
		failed := s.run(ctx, *bin, chosen, *lasts/clusters, *ipv6)
		if failed != nil {
			fmt.Printf("seed %d failed: %v\n", s.seed, failed)
		}
		if err = errors.Join(err, failed); ctx.Err() != nil {
			break
		}
	}
	return err
}

// perScenario is how long a run tests one scenario before it builds the next seed's.
const perScenario = 15 * time.Minute

// run builds the cluster of the suite's seed, injects faults and writes the report.
func (s *suite) run(ctx context.Context, bin string, chosen []nemesis, lasts time.Duration, ipv6 bool) (err error) {
	if err := os.MkdirAll(s.out, 0o755); err != nil {
		return err
	}
	dir, remove, err := host.Workplace()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, remove()) }()
	s.dir = dir
	fmt.Printf("seed %d (%s)\n", s.seed, scenarioOf(s.seed))
	began := time.Now()
	s.world, err = build(ctx, bin, dir, s.engine, s.seed, ipv6, s.backups)
	defer func() { err = errors.Join(err, s.world.down()) }()
	if err != nil {
		return errors.Join(err, s.keepLogs())
	}
	if err := s.dial(); err != nil {
		return err
	}
	defer s.closeClients()
	fmt.Printf("%d servers, %d agents, %d databases and a shop are up after %s\n", len(s.world.Servers), len(s.world.Agents), len(s.world.databases), time.Since(began).Round(time.Second))
	shop, err := s.world.startShopLoad(s.seed)
	if err != nil {
		return err
	}
	if err := s.watch(ctx); err != nil {
		return err
	}
	defer func() { s.watchers.stop() }()
	err = s.runRounds(ctx, chosen, lasts)
	if err == nil && len(s.rounds) > 0 {
		last := &s.rounds[len(s.rounds)-1]
		before := len(last.Violations)
		if e := s.world.healthy(ctx, 2*limit); e != nil {
			last.addViolation("recovery: %v", e)
		}
		if e := recheck(ctx, s.rounds, s.world.readBack); e != nil {
			last.addViolation("durability: %v", e)
		}
		if s.backups {
			if e := s.checkBackups(ctx); e != nil {
				last.addViolation("backup: %v", e)
			} else {
				fmt.Println("the restored backups have every acknowledged write")
			}
		}
		if e := s.checkWatches(ctx); e != nil {
			last.addViolation("watch: %v", e)
		}
		if e := s.checkPanics(); e != nil {
			last.addViolation("crash: %v", e)
		}
		for _, v := range last.Violations[before:] {
			fmt.Println("    violation:", v)
		}
	}
	var e error
	s.shop.tally, s.shop.seconds, e = shop.end()
	s.shop.began = shop.began
	return errors.Join(err, e, s.report(os.Stdout))
}

// typicalRound is the usual duration of a round.
const typicalRound = 15 * time.Second

// runRounds runs the control round, and then repeats the chosen faults in seeded random order
// until time is up.
func (s *suite) runRounds(ctx context.Context, chosen []nemesis, lasts time.Duration) error {
	began := time.Now()
	deck := []nemesis{{name: control, lasts: 3 * time.Second, inject: leader(func(w *world, h string) (func() error, error) {
		return w.between([]string{h}, []string{w.next(h)}, lan.Link{Cut: true}), nil
	})}}
	for number := 0; number < 2 || time.Since(began)+typicalRound < lasts; number++ {
		if len(deck) == 0 {
			deck = shuffled(chosen, rand.New(rand.NewPCG(s.seed, uint64(number))))
		}
		var unequal error
		if deck[0].losesCommits { // the log reuses the lost revisions, so the watches end here and start again
			unequal = s.checkWatches(ctx)
		}
		r, err := s.runRound(ctx, deck[0], number)
		if unequal != nil {
			r.addViolation("watch: before this round: %v", unequal)
		}
		if err == nil && deck[0].losesCommits {
			s.watchers.stop()
			err = s.watch(ctx)
		}
		deck = deck[1:]
		if err = errors.Join(err, s.timeline.add(ctx, s.world)); err != nil {
			for _, v := range r.Violations {
				fmt.Println("    violation:", v)
			}
			return errors.Join(err, s.keepLogs())
		}
		s.rounds = append(s.rounds, r)
		fmt.Println(r)
	}
	return nil
}

// dial creates a client for all servers, and one for each server.
func (s *suite) dial() error {
	for i, server := range append([]string{""}, servers...) {
		addresses := s.world.Addresses
		if server != "" {
			addresses = addresses[i-1 : i]
		}
		c, err := s.world.Dial(addresses...)
		if err != nil {
			return err
		}
		s.apis = append(s.apis, api{c, server})
	}
	return nil
}

func (s *suite) closeClients() {
	for _, a := range s.apis {
		a.Close()
	}
}

// checkWatches waits until each watch has caught up, and compares their events.
func (s *suite) checkWatches(ctx context.Context) error {
	domain := []string{"round", fmt.Sprint(len(s.rounds))} // each check must cause a new event
	status, err := s.apis[0].ApplyEnvironment(ctx, &forestallpb.ApplyEnvironmentRequest{Environment: &forestallpb.Environment{Id: "pulse", FailureDomain: domain}})
	if err != nil {
		return err
	}
	if err := local.Until(ctx, limit, "delivery of the last event", func(context.Context) (bool, error) {
		err := s.watchers.until(status.GetEnvironment().GetIndex())
		return err == nil, err
	}); err != nil {
		return err
	}
	return s.watchers.check()
}

// checkPanics searches the logs for panics and fatal errors. It ignores those caused by a
// failed or full disk, on which Raft panics by design.
func (s *suite) checkPanics() error {
	logs, err := filepath.Glob(filepath.Join(s.dir, "*.log"))
	for _, name := range logs {
		text, e := os.ReadFile(name)
		err = errors.Join(err, e)
		for line := range strings.Lines(string(text)) {
			ended := strings.HasPrefix(line, "panic: ") || strings.HasPrefix(line, "fatal error: ")
			if ended && !strings.Contains(line, syscall.EIO.Error()) && !strings.Contains(line, syscall.ENOSPC.Error()) {
				err = errors.Join(err, fmt.Errorf("%s: %s", filepath.Base(name), strings.TrimSpace(line)))
			}
		}
	}
	return err
}

// keepLogs copies the logs of all processes, including workloads, to the report directory.
func (s *suite) keepLogs() error {
	logs, err := filepath.Glob(filepath.Join(s.dir, "*.log"))
	for _, name := range logs {
		text, e := os.ReadFile(name)
		err = errors.Join(err, e, os.WriteFile(filepath.Join(s.out, filepath.Base(name)), text, 0o600))
	}
	for _, h := range s.world.hosts {
		if !h.Up() {
			continue
		}
		logs, e := filepath.Glob(h.Path("resources", "*", "log", "stderr"))
		err = errors.Join(err, e)
		for _, name := range logs {
			text, e := os.ReadFile(name)
			err = errors.Join(err, e, os.WriteFile(filepath.Join(s.out, filepath.Base(filepath.Dir(filepath.Dir(name)))+".log"), text, 0o600))
		}
	}
	fmt.Printf("logs are in %s\n", s.out)
	return err
}
