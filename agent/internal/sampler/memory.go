package sampler

import (
	"context"
	"time"

	"github.com/forestall/forestall/drivers"
)

const (
	memoryEvery  = 2 * time.Second
	memoryWithin = 10 * time.Second
	// A change of the free memory is reported if it exceeds both memoryStep bytes and
	// 1/memoryShare of the value.
	memoryStep  = 32 << 20
	memoryShare = 64
)

// watchMemory tracks the memory that is free for VMs until ctx ends. It keeps the last value while
// the hypervisor does not respond.
func (s *Sampler) watchMemory(ctx context.Context) {
	var hypervisor drivers.MemoryReporter
	for _, d := range s.cfg.Drivers {
		if r, can := d.(drivers.MemoryReporter); can {
			hypervisor = r
		}
	}
	for hypervisor != nil {
		select {
		case <-ctx.Done():
			return
		case <-time.After(memoryEvery):
		}
		within, cancel := context.WithTimeout(ctx, memoryWithin)
		free, err := hypervisor.FreeMemory(within)
		cancel()
		if old := s.memory.Load(); err == nil && (old == 0 || max(free-old, old-free) > max(memoryStep, free/memoryShare)) {
			s.memory.Store(free)
		}
	}
}

// memoryChanged reports whether the host report has an outdated amount of free memory.
func (s *Sampler) memoryChanged() bool {
	old := s.report.Load()
	return old != nil && old.MemoryFree != s.memory.Load()
}
