package systemd

import (
	"context"
	"time"

	"github.com/prometheus/procfs"

	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/drivers/owned"
	"github.com/forestall/forestall/internal/host/procset"
)

// Sample implements drivers.Sampler. It reports usage against the unit's limits, and
// copies the unit's journal to the resource's log, in which the agent counts errors.
// The agent reads LimitNOFILE and CPUQuota from the kernel, as for any process.
func (d *Driver) Sample(ctx context.Context, ref drivers.Ref, report func(drivers.Telemetry)) {
	last := d.lastStatus(ref.Resource)
	if last == nil {
		return // not adopted yet
	}
	journal := follower{unit: last.text("Id"), place: owned.PlaceOf(ref.Dir)}
	done := make(chan struct{})
	go func() { defer close(done); journal.run(ctx) }()
	for owned.Sleep(ctx, time.Second) == nil {
		u := d.lastStatus(ref.Resource)
		t := drivers.Telemetry{Missing: map[string]string{}}
		if problem := journal.problem.Load(); problem != nil {
			t.Missing["journal"] = *problem
		}
		if all, err := d.processes(ref); err == nil && len(all) > 0 {
			t.Samples, t.Dir = usage(u, all), all[0].Directory()
		}
		if state := property[[]string](u, "StateDirectory"); len(state) > 0 {
			t.Dir = "/var/lib/" + state[0]
		}
		restarts := float64(property[uint32](u, "NRestarts")) - float64(property[uint32](last, "NRestarts"))
		t.Samples = append(t.Samples, drivers.Sample{Series: "unit.restarts", Value: max(0, restarts), Unit: "count", Role: "event"})
		last = u
		report(t)
	}
	<-done
}

// usage measures a unit's processes against MemoryMax and TasksMax.
func usage(u unit, all []procset.Proc) (samples []drivers.Sample) {
	// Report MemoryMax only if memory accounting is off. Otherwise the agent reads the limit and
	// the exact usage from the cgroup.
	if limit := u.limit("MemoryMax"); limit > 0 && u.limit("MemoryCurrent") == 0 {
		samples = append(samples, drivers.Sample{Series: "memory.unit", Value: anonymousMemory(all), Limit: limit, Unit: "bytes", Role: "usage"})
	}
	if limit := u.limit("TasksMax"); limit > 0 {
		tasks := drivers.Sample{Series: "threads.unit", Limit: limit, Unit: "count", Role: "usage"}
		for _, p := range all {
			tasks.Value += float64(p.Threads)
		}
		samples = append(samples, tasks)
	}
	return samples
}

func anonymousMemory(all []procset.Proc) (bytes float64) {
	for _, p := range all {
		if proc, err := procfs.NewProc(p.PID); err == nil {
			if status, err := proc.NewStatus(); err == nil {
				bytes += float64(status.RssAnon)
			}
		}
	}
	return bytes
}
