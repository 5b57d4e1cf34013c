package main

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
)

// measureFaults crashes one active instance after another, in the groups of the real agents, and
// measures the time until the first task of its repair reaches a driver.
func (f *fleet) measureFaults(ctx context.Context) error {
	var took []time.Duration
	for i := 1; i < min(f.faults+1, 2*f.real); i++ {
		l := f.world.of(groupID(i))
		select {
		case <-l.tasked:
		default:
		}
		began := time.Now()
		l.crash()
		select {
		case at := <-l.tasked:
			took = append(took, at.Sub(began))
		case <-time.After(time.Minute):
			return fmt.Errorf("%s was not repaired:\n%s", groupID(i), f.explain(groupID(i)))
		}
		// In a small fleet, faults in quick succession would start storm mode.
		if err := sleep(ctx, max(170*time.Millisecond, 13*time.Second/time.Duration(f.size))); err != nil {
			return err
		}
	}
	f.results.add("fault to task, p50 / p99", "%s", quantiles(took))
	return f.untilSettled(ctx)
}

// measureRoutes changes the route that every node serves.
func (f *fleet) measureRoutes(ctx context.Context) error {
	var took []time.Duration
	for i := range 5 {
		spec := f.spec(0)
		spec.Listen.Address = fmt.Sprintf("127.0.0.1:%d", 9000+i)
		began := time.Now()
		if err := f.apply(ctx, spec); err != nil {
			return err
		}
		var applied []time.Time
		if err := local.Until(ctx, patience, "the new route on every node", func(context.Context) (bool, error) {
			err := sleep(ctx, time.Second+time.Duration(6*f.real+f.size)*time.Millisecond) // lets the agents catch up
			applied = nil
			for _, worker := range f.workers {
				var times []time.Time
				err = errors.Join(err, worker.Call("Worker.Applied", spec.Listen.Address, &times))
				applied = append(applied, times...)
			}
			return len(applied) == f.size, err
		}); err != nil {
			return err
		}
		for _, at := range applied {
			took = append(took, at.Sub(began))
		}
	}
	f.results.add("route to every node, p50 / p99", "%s", quantiles(took))
	return nil
}

// measureOverload floods the API with expensive reads for 12 s, while
// watchers do not read their streams.
func (f *fleet) measureOverload(ctx context.Context) error {
	f.reportFenced("steady state, crashes and route changes")
	flood, cancel := context.WithTimeout(ctx, 12*time.Second)
	defer cancel()
	var served atomic.Int64
	var clients sync.WaitGroup
	for range 50 {
		if _, err := f.cluster.ControlPlaneClient.Watch(flood, &forestallpb.WatchRequest{}); err != nil {
			return err
		}
	}
	for range 400 {
		clients.Go(func() {
			for flood.Err() == nil {
				if _, err := f.cluster.ListGroups(flood, &forestallpb.ListGroupsRequest{}); err == nil {
					served.Add(1)
				} else if sleep(flood, 100*time.Millisecond) != nil {
					return
				}
			}
		})
	}
	clients.Wait()
	f.results.add("read flood: lists served", "%d", served.Load())
	f.reportFenced("read flood")
	return f.untilSettled(ctx)
}

// measureStarvedLeader takes the cluster past its capacity. For two lease periods, the leader gets at
// most half of the CPU time that it used in the steady state.
func (f *fleet) measureStarvedLeader(ctx context.Context) error {
	const period, lasts = 100 * time.Millisecond, 30 * time.Second
	leader, err := f.leader(ctx)
	if err != nil {
		return err
	}
	server, runs := f.cluster.Server(leader), time.Duration(f.leaderCPU/2/float64(runtime.NumCPU())*float64(period))
	for began := time.Now(); time.Since(began) < lasts && err == nil; {
		err = errors.Join(server.Signal(syscall.SIGSTOP), sleep(ctx, period-runs), server.Signal(syscall.SIGCONT), sleep(ctx, runs))
	}
	if err == nil {
		err = sleep(ctx, warmUp)
	}
	if f.reportFenced("leader starved"); err != nil {
		return err
	}
	return f.untilSettled(ctx)
}

// measureLeaderChange kills the leader, which makes all agents reconnect at once. That server
// stays down, because replaying its log would take the CPU from the others.
func (f *fleet) measureLeaderChange(ctx context.Context) error {
	leader, err := f.leader(ctx)
	if err != nil {
		return err
	}
	began := time.Now()
	f.cluster.Server(leader).Kill()
	if _, err := f.leader(ctx); err != nil {
		return err
	}
	elected := time.Since(began)
	scored := func(m metrics) bool { n, _ := m.series("forestall_failure_score_ratio", ""); return n == f.groups() }
	if err := f.profiled(ctx, "election", func() error { return f.untilMetrics(ctx, "a score for every group", scored) }); err != nil {
		return err
	}
	f.results.add("leader killed: new leader, all scores back", "%.1f s, %.1f s", elected.Seconds(), time.Since(began).Seconds())
	if err := sleep(ctx, warmUp); err != nil {
		return err
	}
	f.reportFenced("leader killed")
	return f.untilSettled(ctx)
}

// measureMassFailure powers off one environment, a third of the fleet.
func (f *fleet) measureMassFailure(ctx context.Context) error {
	var lost []forestall.NodeID
	began := time.Now()
	for i := 0; i < f.size; i += len(environments) {
		lost = append(lost, nodeID(i))
		f.worker(i).kill()
	}
	f.world.powerOff(lost...)
	down := f.down()
	err := f.profiled(ctx, "loss", func() error { return f.untilServing(ctx) })
	f.results.add("third of fleet lost: groups down, all serving", "%d, %.1f s", len(down), time.Since(began).Seconds())
	f.reportFenced("third of fleet lost")
	return err
}

func quantiles(all []time.Duration) string {
	slices.Sort(all)
	rank := func(percent int) float64 { return all[(len(all)*percent+99)/100-1].Seconds() * 1000 }
	return fmt.Sprintf("%.1f / %.1f ms", rank(50), rank(99))
}
