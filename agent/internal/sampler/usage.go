package sampler

import (
	"sync/atomic"
	"time"

	"github.com/forestall/forestall/agent/collect"
	"github.com/forestall/forestall/api/forestallpb"
)

const reportUsageEvery = 15 * time.Second

// usageReport holds the host's usage for the leader.
type usageReport struct {
	message      atomic.Pointer[forestallpb.NodeUsage]
	composed     time.Time
	cpu, samples float64 // sum and number of the CPU samples since then
}

// Usage returns the host's latest usage, or nil. The pointer changes when it should be sent.
func (s *Sampler) Usage() *forestallpb.NodeUsage { return s.usage.message.Load() }

// update takes the host's samples. The reported CPU load is the mean since the previous report.
func (r *usageReport) update(host []collect.Sample, now time.Time) {
	var memory, disk collect.Sample
	for i := range host {
		switch s := &host[i]; s.Series {
		case "host.cpu.busy":
			r.cpu, r.samples = r.cpu+s.Value, r.samples+1
		case "host.memory.used":
			memory = *s
		case "host.disk.used":
			disk = *s
		}
	}
	if now.Sub(r.composed) < reportUsageEvery {
		return
	}
	m := &forestallpb.NodeUsage{MemoryBytes: memory.Value, MemoryTotalBytes: memory.Limit, DiskBytes: disk.Value, DiskTotalBytes: disk.Limit}
	if r.samples > 0 {
		m.Cpu = new(r.cpu / r.samples)
	}
	r.composed, r.cpu, r.samples = now, 0, 0
	r.message.Store(m)
}
