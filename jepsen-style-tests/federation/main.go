// Command federation runs two datacenters of three servers and a witness on simulated hosts, with
// a round trip of 80 ms between the sites. Clients in both datacenters use a real PostgreSQL and
// an HTTP service while it injects faults. The database must never have two primaries, must keep
// every acknowledged write, and must accept writes again while each fault persists.
//
// It needs root. `make demo-federation` and `make jepsen-federation` run it.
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

	"github.com/forestall/forestall/jepsen-style-tests/host"
)

func main() {
	host.First()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "federation:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) (err error) {
	var all []string
	for _, r := range rounds {
		all = append(all, r.name)
	}
	bin := flag.String("bin", "bin", "directory of the built binaries")
	seed := flag.Uint64("seed", 1, "random seed for the timing of faults")
	names := flag.String("rounds", strings.Join(all, ","), "comma-separated rounds, in order")
	flag.Parse()
	var chosen []round
	for name := range strings.SplitSeq(*names, ",") {
		i := slices.Index(all, name)
		if i < 0 {
			return fmt.Errorf("unknown round %q; use %s", name, strings.Join(all, ", "))
		}
		chosen = append(chosen, rounds[i])
	}
	if os.Getuid() != 0 {
		return errors.New("creating namespaces needs root; run this as root")
	}
	w := &world{dice: rand.New(rand.NewPCG(*seed, 0))}
	if w.bin, err = filepath.Abs(*bin); err != nil {
		return err
	}
	dir, remove, err := host.Workplace()
	if err != nil {
		return err
	}
	w.dir = dir
	defer func() { err = errors.Join(err, w.down(), remove()) }()
	fmt.Printf("== Starting two datacenters and a witness, %s apart (seed %d)\n", 2*oneWay, *seed)
	if err := w.build(ctx); err != nil {
		return err
	}
	for i, r := range chosen {
		fmt.Printf("\n== %s %s: %s\n", time.Now().Format(time.TimeOnly), r.name, r.what)
		if err := w.runRound(ctx, fmt.Sprint("round-", i), r); err != nil {
			return fmt.Errorf("%s: %w", r.name, err)
		}
	}
	fmt.Println("\nAll rounds passed: never two primaries, and no acknowledged write was lost.")
	return nil
}
