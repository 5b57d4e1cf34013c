package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

// sample holds the cluster's counters at one time.
type sample struct {
	at                time.Time
	leader            metrics
	followers         []metrics
	realCPU, lightCPU time.Duration
	packets           float64 // on the loopback interface
}

func (f *fleet) sample(ctx context.Context, leader string) (s sample, err error) {
	for server := range f.metricsOf {
		m, err := f.scrape(ctx, server)
		switch {
		case err != nil:
			return s, err
		case server == leader:
			s.leader = m
		default:
			s.followers = append(s.followers, m)
		}
	}
	for i, worker := range f.workers {
		sum := &s.realCPU
		if i >= f.realWorkers() {
			sum = &s.lightCPU
		}
		if err := worker.Call("Worker.AddCPU", *sum, sum); err != nil {
			return s, err
		}
	}
	devices, err := os.ReadFile("/proc/net/dev")
	if _, counters, found := strings.Cut(string(devices), " lo:"); found {
		s.packets, err = strconv.ParseFloat(strings.Fields(counters)[1], 64)
	}
	s.at = time.Now()
	return s, err
}

func (f *fleet) measureSteadyState(ctx context.Context) error {
	leader, err := f.leader(ctx)
	if err == nil {
		err = sleep(ctx, warmUp)
	}
	if err != nil {
		return err
	}
	before, err := f.sample(ctx, leader)
	if err == nil {
		err = f.profileSteadyState(ctx, leader)
	}
	if err != nil {
		return err
	}
	after, err := f.sample(ctx, leader)
	if err != nil {
		return err
	}
	const cpu, memory = "process_cpu_seconds_total", "process_resident_memory_bytes"
	seconds := after.at.Sub(before.at).Seconds()
	rate := func(name string) float64 { return (after.leader.sum(name) - before.leader.sum(name)) / seconds }
	mean := func(s sample, name string) float64 { return (s.followers[0].sum(name) + s.followers[1].sum(name)) / 2 }
	f.leaderCPU = rate(cpu)
	f.results.add("leader: CPU, memory (RSS)", "%.3f cores, %.0f MB", rate(cpu), after.leader.sum(memory)/1e6)
	f.results.add("follower: CPU, memory (RSS)", "%.3f cores, %.0f MB", (mean(after, cpu)-mean(before, cpu))/seconds, mean(after, memory)/1e6)
	f.results.add("CPU of all agents: real, light", "%.2f, %.2f cores", (after.realCPU-before.realCPU).Seconds()/seconds, (after.lightCPU-before.lightCPU).Seconds()/seconds)
	f.results.add("evidence items: measured, sent whole", "%.0f/s, %.0f/s", rate("forestall_evidence_accepted_total"), rate("forestall_evidence_received_total"))
	f.results.add("packets, leader's allocations", "%.0f/s, %.1f MB/s", (after.packets-before.packets)/seconds, rate("go_memstats_alloc_bytes_total")/1e6)
	f.results.add("reconcile pass, mean", "%.2f ms", 1000*rate("forestall_leader_round_seconds_sum")/rate("forestall_leader_round_seconds_count"))
	return nil
}

// profileSteadyState waits for the duration of the measurement. With -profiles, it also saves the
// leader's heap.
func (f *fleet) profileSteadyState(ctx context.Context, leader string) error {
	err := f.profiled(ctx, "steady", func() error { return sleep(ctx, f.steady) })
	if err != nil || f.profiles == "" {
		return err
	}
	heap, err := f.get(ctx, leader, "/debug/pprof/heap")
	return errors.Join(err, f.saveProfile(fmt.Sprint("heap-", f.size), heap))
}

// profiled runs one phase. With -profiles, it meanwhile saves CPU profiles of the leader and of
// the last worker.
func (f *fleet) profiled(ctx context.Context, name string, phase func() error) error {
	if f.profiles == "" {
		return phase()
	}
	leader, err := f.leader(ctx)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go f.keepProfiling(ctx, name, func() ([]byte, error) { return f.get(ctx, leader, "/debug/pprof/profile?seconds=5") })
	go f.keepProfiling(ctx, "worker-"+name, func() (profile []byte, _ error) {
		err := f.workers[len(f.workers)-1].Call("Worker.Profile", 5*time.Second, &profile)
		return profile, err
	})
	return phase()
}

func (f *fleet) keepProfiling(ctx context.Context, name string, take func() ([]byte, error)) {
	for i := 0; ctx.Err() == nil; i++ {
		profile, err := take()
		if err != nil { // the profile of the last phase may still be running
			time.Sleep(time.Second)
		} else if err := f.saveProfile(fmt.Sprintf("%s-%d-%02d", name, f.size, i), profile); err != nil {
			fmt.Fprintln(os.Stderr, err)
		}
	}
}
