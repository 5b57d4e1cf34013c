// Package db measures the outage that PostgreSQL clients see during failures and
// switchovers, under Forestall and under Patroni. The contenders run one after another
// on one machine, with the same clients, faults and consistency check. They are
// measured only through their public interfaces. MySQL and MariaDB are measured under Forestall alone.
package db

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// Fault names a failure or an operation that the benchmark applies to the primary.
type Fault string

// The faults. The server processes are the postmaster and its children.
const (
	Kill           Fault = "kill"            // SIGKILL of the postmaster
	Stop           Fault = "stop"            // SIGSTOP of all server processes, then SIGCONT after the failover
	StopPostmaster Fault = "stop-postmaster" // SIGSTOP of the postmaster only; open sessions keep working
	Freeze         Fault = "freeze"          // like Stop, including the node's manager, as when a host is suspended
	Node           Fault = "node"            // SIGKILL of the server and of its manager: the host is gone
	Switchover     Fault = "switchover"      // a planned switchover without a failure
	// Stall is a Freeze that ends after stallFor. It should end no session.
	Stall Fault = "stall"
	// Starve runs two busy loops per core for Config.Starve. It must not cause a failover.
	// It is slow, so it runs only when requested by name.
	Starve Fault = "starve"
)

// stallFor is 80 % of Forestall's default tolerance, and of Patroni's default retry_timeout. It is
// the same for all contenders, so that it shows what shorter timers cost.
const stallFor = 8 * time.Second

// Faults lists every fault except Starve, from least to most severe.
func Faults() []Fault { return []Fault{Switchover, Stall, Kill, Node, StopPostmaster, Stop, Freeze} }

// Strike injects a fault on the primary. The returned heal function, if not nil,
// resumes stopped processes or restarts the lost node.
type Strike func() (heal func() error, err error)

// Contender is a primary, a standby and the software that manages them. It is not safe
// for concurrent use. End stops everything that it started, and may be called at any
// time, even after Start failed.
type Contender interface {
	Name() string
	// About returns the versions and settings to record with the results.
	About() map[string]string
	// Start brings up one writer and one standby that could take over.
	Start(ctx context.Context, dir string) error
	// Writer returns the host:port at which clients reach the primary. It admits
	// history.Role and the superuser postgres without TLS or a password.
	Writer() string
	// Healthy waits until a standby could take over again without loss.
	Healthy(ctx context.Context) error
	// Period returns the interval of the slowest control loop. Faults are injected at a
	// random offset within it.
	Period() time.Duration
	// Aim locates the primary and returns a function that injects the fault without
	// further delay.
	Aim(ctx context.Context, f Fault) (strike Strike, err error)
	// Bound describes the settings and steps that limit the outage after a fault.
	Bound(f Fault) string
	// Trace returns the contender's own log of its latest move, if it has one.
	Trace(ctx context.Context) (string, error)
	End()
}

// Config configures a benchmark run.
type Config struct {
	Bin        string // directory of Forestall's binaries
	Dir        string // directory on the disk under test
	Out        string // directory for the write histories; empty discards them
	MySQL      string // path of the mysqld of the contenders mysql-pair and mysql-three
	Contenders []string
	Faults     []Fault
	Rounds     int           // in each round, every contender goes through every fault
	Rate       int           // writes per second, of all clients together
	Timeout    time.Duration // timeout of one write
	Limit      time.Duration // maximum time to wait for a failover
	Starve     time.Duration // duration of the Starve fault
	Sync       bool          // use synchronous replication
	Table, Log io.Writer     // human-readable results and progress
	// Line receives the machine-readable result for each contender and fault.
	Line func(map[string]any) error
}

// DefaultConfig is the short variant: every contender and fault, once.
func DefaultConfig() Config {
	return Config{
		Contenders: names(), Faults: Faults(), Rounds: 1, Rate: 200, Timeout: 3 * time.Second, Limit: time.Minute, Starve: 30 * time.Minute,
		Table: io.Discard, Log: io.Discard, Line: func(map[string]any) error { return nil },
	}
}

// syncSuffix marks the synchronous pair from the manual, and Patroni's synchronous mode.
const syncSuffix = "-sync"

// contenders returns the constructor of each contender, by name.
func contenders(cfg Config) map[string]func() Contender {
	all := map[string]func() Contender{}
	for _, s := range patroniSettings {
		all["patroni-"+s.name] = func() Contender { return newPatroni(s, cfg.Sync) }
		all["patroni-"+s.name+syncSuffix] = func() Contender {
			p := newPatroni(s, true)
			p.set.name += syncSuffix
			return p
		}
	}
	for _, profile := range []string{"fast", "lan"} {
		all["forestall-"+profile] = func() Contender { return newForestall(cfg.Bin, profile, cfg.Sync) }
		all["forestall-"+profile+syncSuffix] = func() Contender {
			o := newForestall(cfg.Bin, profile, true)
			o.recommended = true
			return o
		}
	}
	for product, server := range map[string]string{"mariadb": "/usr/sbin/mariadbd", "mysql": cfg.MySQL} {
		for name, copies := range map[string]int{product + "-pair": 2, product + "-three": 3} {
			all[name] = func() Contender { return newMySQL(cfg.Bin, name, server, copies) }
		}
	}
	return all
}

func names() []string {
	return []string{
		"forestall-fast-sync", "forestall-lan-sync", "patroni-forced-sync", "patroni-default-sync",
		"forestall-fast", "forestall-lan", "patroni-forced", "patroni-minimum", "patroni-default",
	}
}

func (c Config) validate() error {
	all := contenders(c)
	for _, name := range c.Contenders {
		if all[name] == nil {
			return fmt.Errorf("contender %q: use one of %s", name, strings.Join(slices.Sorted(maps.Keys(all)), ", "))
		}
	}
	for _, f := range c.Faults {
		if all := append(Faults(), Starve); !slices.Contains(all, f) {
			return fmt.Errorf("fault %q: use one of %v", f, all)
		}
	}
	if c.Rounds < 1 || c.Rate < 20 || c.Rate > 5000 || c.Timeout < 10*time.Millisecond || c.Limit < c.Timeout {
		return fmt.Errorf("rounds %d, rate %d, timeout %s, limit %s: use at least 1 round, 20 to 5000 writes per second, a timeout of at least 10ms, and a limit above the timeout",
			c.Rounds, c.Rate, c.Timeout, c.Limit)
	}
	return nil
}

// Run runs the benchmark. A contender's failure is recorded as a result. A contender
// that fails to start is skipped from then on; one that does not recover from a fault
// is restarted.
func Run(ctx context.Context, cfg Config) error {
	if err := cfg.validate(); err != nil {
		return err
	}
	if cfg.Out != "" {
		if err := os.MkdirAll(cfg.Out, 0o755); err != nil {
			return err
		}
	}
	machine := Machine(cfg.Dir)
	cfg.logf("machine: %s", formatMap(machine))
	all := contenders(cfg)
	results := make([]*result, 0, len(cfg.Contenders))
	for _, name := range cfg.Contenders {
		results = append(results, &result{name: name, ended: map[Fault]error{}})
	}
	for n := range cfg.Rounds { // interleave the contenders, so that background load affects all of them equally
		for _, r := range results {
			for left := cfg.Faults; len(left) > 0 && r.down == nil; {
				var err error
				if left, err = runContender(ctx, cfg, all[r.name](), n+1, left, r); err != nil {
					return errors.Join(err, report(cfg, results, machine))
				}
			}
		}
	}
	return report(cfg, results, machine)
}

// runContender starts a contender and injects faults until it fails to recover from one. It
// returns the remaining faults. An error means that the benchmark itself failed.
func runContender(ctx context.Context, cfg Config, c Contender, n int, faults []Fault, r *result) (left []Fault, err error) {
	dir, err := os.MkdirTemp(cfg.Dir, "forestall-bench-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	defer c.End()
	r.about = c.About()
	cfg.logf("%s: starting: %s", r.name, formatMap(r.about))
	if r.down = c.Start(ctx, dir); r.down != nil {
		cfg.logf("%s: round %d: did not start: %v", r.name, n, r.down)
		return nil, ctx.Err()
	}
	for i, f := range faults {
		one, err := runTrial(ctx, cfg, c, f, fmt.Sprintf("%s-%s-%d", r.name, f, n))
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		if err != nil {
			r.ended[f] = err
			cfg.logf("%s: round %d: %s: %v", r.name, n, f, err)
			return faults[i+1:], nil
		}
		one.Bound = c.Bound(f)
		r.runs = append(r.runs, one)
		line, err := json.Marshal(one)
		if err != nil {
			return nil, err
		}
		cfg.logf("%s", line)
		if one.Unhealed != "" {
			return faults[i+1:], nil
		}
	}
	return nil, nil
}

// logf prints a progress line.
func (c Config) logf(format string, args ...any) {
	fmt.Fprintf(c.Log, format+"\n", args...)
}

// historyFile creates the file for a run's history. Without Config.Out, writes are discarded.
func historyFile(cfg Config, run string) (io.WriteCloser, error) {
	if cfg.Out == "" {
		return nopCloser{io.Discard}, nil
	}
	return os.Create(filepath.Join(cfg.Out, run+".jsonl"))
}

type nopCloser struct{ io.Writer }

func (nopCloser) Close() error { return nil }
