// Command site demonstrates the loss of an environment. It runs three servers and six hosts in
// network namespaces, with services and PostgreSQL groups under client load. The home
// environment, including the leader, loses power and later returns. Every group must resume
// without a command, keep every acknowledged write, and become protected again.
//
// It needs root. `make demo-site` and `make bench-site` run it.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/forestall/forestall/jepsen-style-tests/host"
)

// resumeWithin bounds the time from the loss until every group serves.
const resumeWithin = time.Minute

func main() {
	host.First()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "site:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	bin := flag.String("bin", "bin", "directory of the built binaries")
	services := flag.Int("services", 20, "number of services")
	databases := flag.Int("databases", 3, "number of PostgreSQL groups")
	rounds := flag.Int("compare", 0, "number of benchmark rounds, each of which also runs a single PostgreSQL group")
	flag.Parse()
	if *services < 0 || *databases < 0 || *services+*databases == 0 {
		return errors.New("-services and -databases must not be negative, and one must be positive")
	}
	if os.Getuid() != 0 {
		return errors.New("creating namespaces needs root; run this as root")
	}
	dir, err := filepath.Abs(*bin)
	if err != nil {
		return err
	}
	if *rounds <= 0 {
		_, err := loseEnvironment(ctx, dir, *services, *databases)
		return err
	}
	var single, fleet []time.Duration
	for range *rounds {
		one, err := loseEnvironment(ctx, dir, 0, 1)
		if err != nil {
			return err
		}
		all, err := loseEnvironment(ctx, dir, *services, *databases)
		if err != nil {
			return err
		}
		single, fleet = append(single, one), append(fleet, all)
	}
	median := func(d []time.Duration) float64 { return slices.Sorted(slices.Values(d))[len(d)/2].Seconds() }
	fmt.Printf("\nMedian of %d rounds: one group %.1f s, %d groups %.1f s, ratio %.2f\n", *rounds, median(single), *services+*databases, median(fleet), median(fleet)/median(single))
	return nil
}

// loseEnvironment runs the scenario once, and returns the time until the last group served.
func loseEnvironment(ctx context.Context, bin string, services, databases int) (slowest time.Duration, err error) {
	dir, remove, err := host.Workplace()
	if err != nil {
		return 0, err
	}
	w := newWorld(bin, dir, services, databases)
	defer func() { err = errors.Join(err, w.down(), remove()) }()

	fmt.Printf("\n== Starting 3 servers and 6 hosts, with %d services and %d PostgreSQL groups in east\n", services, databases)
	if err := w.build(ctx); err != nil {
		return 0, err
	}
	load := w.startLoad(ctx)
	defer load.stop()
	if err := load.untilServed(ctx, time.Now()); err != nil {
		return 0, err
	}

	fmt.Println("\n== East loses power: 3 hosts and the leading server")
	lost := time.Now()
	if err := w.powerOff(); err != nil {
		return 0, err
	}
	off := time.Now()
	if err := load.untilServed(ctx, off); err != nil {
		return 0, w.explain(ctx, err)
	}
	slowest = load.reportOutages(lost, off)

	fmt.Println("\n== East returns")
	returned := time.Now()
	if err := errors.Join(w.powerOn(), w.untilProtected(ctx)); err != nil {
		return 0, err
	}
	fmt.Printf("All groups are protected again after %s.\n\n== Reading the databases\n", time.Since(returned).Round(time.Second))
	load.stop()
	if err := load.checkWrites(ctx); err != nil {
		return 0, err
	}
	fmt.Printf("\nAll %d groups resumed within %.1f s without a command, and no acknowledged write was lost.\n", len(w.groups), slowest.Seconds())
	return slowest, nil
}
