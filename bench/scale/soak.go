package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

const soakSamples = 12

// runSoak causes churn every two seconds, and records the resource use of the servers and
// agents at regular intervals.
func (f *fleet) runSoak(ctx context.Context) error {
	random, began := rand.New(rand.NewPCG(1, 1)), time.Now()
	for step, samples := 0, 0; samples < soakSamples; step++ {
		if err := f.churn(ctx, step, random); err != nil {
			fmt.Fprintln(os.Stderr, "churn:", err)
		}
		if err := sleep(ctx, 2*time.Second); err != nil {
			return err
		}
		if time.Since(began) >= f.soak*time.Duration(samples+1)/soakSamples {
			samples++
			if err := f.sample(ctx, time.Since(began)); err != nil {
				return err
			}
		}
	}
	return f.untilServing(ctx)
}

// churn replaces a short-lived group. Every few steps it also crashes an instance or
// reboots a node.
func (f *fleet) churn(ctx context.Context, step int, random *rand.Rand) error {
	const lifetime = 10 // steps
	if l := f.world.of(groupID(random.IntN(f.groups()))); step%5 == 0 {
		l.crash()
	}
	for _, env := range environments { // fails unless the churn has started storm mode
		if step%60 == 30 {
			_, _ = f.cluster.ClearStorm(ctx, &forestallpb.ClearStormRequest{Environment: string(env), Reason: "soak test"})
		}
	}
	if step%60 == 59 {
		i := random.IntN(f.size)
		err := f.call(i, "Worker.Stop", nodeID(i))
		f.world.powerOff(nodeID(i))
		if err := errors.Join(err, f.call(i, "Worker.Start", f.nodes[i])); err != nil {
			return err
		}
	}
	for ; f.deleted <= step-lifetime; f.deleted++ {
		id := groupID(f.groups() + f.deleted)
		_, err := f.cluster.DeleteGroup(ctx, &forestallpb.DeleteGroupRequest{Id: string(id), Disposition: forestallpb.Disposition_DISPOSITION_STOP})
		if err != nil && !errors.Is(err, forestall.ErrUnknown) {
			return err // retried in the next step
		}
		if f.deleted >= 5*lifetime {
			f.world.forget(groupID(f.groups() + f.deleted - 5*lifetime))
		}
	}
	return f.apply(ctx, f.spec(f.groups()+step))
}

func (f *fleet) sample(ctx context.Context, at time.Duration) error {
	leader, err := f.cluster.Leader(ctx, "")
	if err != nil {
		return err
	}
	m, err := f.scrape(ctx, leader)
	if err != nil {
		return err
	}
	var agents Usage
	for _, worker := range f.workers {
		if err := worker.Call("Worker.AddUsage", agents, &agents); err != nil {
			return err
		}
	}
	f.results.add("after "+at.Round(time.Second).String(),
		"leader %s: RSS %.0f MB, heap goal %.0f MB, %.0f goroutines, %.0f descriptors, Raft %.0f MB, audit log %.1f MB; all agents: heap %.1f MB, %d goroutines, %d descriptors, disk %.1f MB",
		leader, m.sum("process_resident_memory_bytes")/1e6, m.sum("go_memstats_next_gc_bytes")/1e6, m.sum("go_goroutines"), m.sum("process_open_fds"),
		megabytes(filepath.Join(f.serverDir, leader, "raft")), megabytes(filepath.Join(f.serverDir, leader, "audit")),
		float64(agents.Heap)/1e6, agents.Goroutines, agents.Descriptors, megabytes(f.agentsDir))
	return nil
}

// megabytes returns the size of the files below dir. Files may disappear meanwhile.
func megabytes(dir string) (total float64) {
	_ = filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil && info.Mode().IsRegular() {
			total += float64(info.Size()) / 1e6
		}
		return nil
	})
	return total
}
