// Command scale measures a cluster of three real server processes with thousands of agents.
//
// The agents run in worker processes. The first ones are real: they use the real enrolment, mTLS streams, evidence,
// task, lease and guardian code. Their driver, probes and router are in memory, and they
// do not gossip. Their detectors get the series that a real collector has read from this host
// and a web service. The others replay what one of them reported (package agent/light).
// Each agent accounts for two groups with a hot standby, and a quarter of the
// groups have a single writer. All timers have their default values.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"
)

type options struct {
	bin, profiles, onControlLoss                       string
	steady, soak                                       time.Duration
	real, faults, starting, warmUpGroups, sharedRoutes int
}

func main() {
	var o options
	sizes := flag.String("agents", "400,800,1000", "comma-separated fleet sizes")
	flag.StringVar(&o.bin, "bin", "bin", "directory of the built binaries")
	flag.StringVar(&o.profiles, "profiles", "", "directory for CPU and heap profiles, and the servers' logs")
	flag.StringVar(&o.onControlLoss, "on-control-loss", "failsafe", "policy.on_control_loss of the single writers")
	flag.DurationVar(&o.steady, "steady", 20*time.Second, "duration of the steady-state measurement")
	flag.DurationVar(&o.soak, "soak", 0, "run a soak test with churn for this long, instead of the benchmark")
	flag.IntVar(&o.warmUpGroups, "warm-up", 3000, "number of groups to replace before the soak test")
	flag.IntVar(&o.real, "real", 24, "number of real agents, at least 6; the others are light")
	flag.IntVar(&o.faults, "faults", 100, "number of crashes for the fault-to-task latency; 0 measures only the steady state")
	flag.IntVar(&o.starting, "starting", 64, "number of new groups that start at the same time")
	flag.IntVar(&o.sharedRoutes, "shared-routes", 10, "number of groups that every node routes, above 100 agents; two nodes route each further group")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	var err error
	if flag.Arg(0) == workerArgument {
		err = runWorker(flag.Arg(1))
	} else {
		err = run(ctx, o, *sizes)
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "scale:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o options, sizes string) (err error) {
	if o.bin, err = filepath.Abs(o.bin); err != nil {
		return err
	}
	if o.real < 6 || o.starting < 1 {
		return errors.New("-real must be at least 6, and -starting at least 1")
	}
	results := &table{cells: map[string][]string{}}
	for size := range strings.SplitSeq(sizes, ",") {
		n, err := strconv.Atoi(strings.TrimSpace(size))
		if err != nil || n < 6 {
			return fmt.Errorf("-agents %s: use numbers of at least 6", size)
		}
		if err := runSize(ctx, o, n, results); err != nil {
			return errors.Join(results.print(), fmt.Errorf("%d agents: %w", n, err))
		}
	}
	return results.print()
}

func runSize(ctx context.Context, o options, size int, results *table) error {
	if o.real > size || o.soak > 0 {
		o.real = size
	}
	f := &fleet{options: o, size: size, results: results}
	defer f.stop()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results.add("agents, real ones", "%d, %d", size, o.real)
	results.add("groups, routed by every node", "%d, %d", f.groups(), f.routedEverywhere())
	steps := []func(context.Context) error{f.start, f.populate, f.measureSteadyState}
	switch {
	case o.soak > 0:
		steps = append(steps, f.runSoak)
	case o.faults > 0:
		steps = append(steps, f.measureFaults, f.measureRoutes, f.measureOverload, f.measureStarvedLeader, f.measureLeaderChange, f.measureMassFailure)
	}
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return errors.Join(f.unsafe, f.world.violations())
}

// table has one row per measure and one column per fleet size.
type table struct {
	rows  []string
	cells map[string][]string
}

// add appends a cell to a row, and prints it as progress.
func (t *table) add(row, format string, args ...any) {
	if t.cells[row] == nil {
		t.rows = append(t.rows, row)
	}
	cell := fmt.Sprintf(format, args...)
	t.cells[row] = append(t.cells[row], cell)
	fmt.Fprintf(os.Stderr, "%s  %s: %s\n", time.Now().Format(time.TimeOnly), row, cell)
}

func (t *table) print() error {
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 3, ' ', 0)
	for _, row := range t.rows {
		fmt.Fprintf(w, "%s\t%s\n", row, strings.Join(t.cells[row], "\t"))
	}
	return w.Flush()
}
