package main

import (
	"context"
	"runtime"
	"runtime/debug"
	"time"

	"golang.org/x/sys/unix"
)

// reserveHeap maps huge pages for the next bytes of this process's heap. Unlike real agents, the
// simulated ones share a TLB, and its misses would take CPU time that the servers need.
func reserveHeap(bytes int) {
	debug.SetGCPercent(-1) // the runtime then keeps the pages
	heap := make([]byte, bytes)
	_ = unix.Madvise(heap, unix.MADV_HUGEPAGE) // the benchmark also works without them
	_ = unix.Madvise(heap, unix.MADV_POPULATE_WRITE)
	runtime.GC()
}

// collectEvery is the interval between the garbage collections of a worker.
const collectEvery = 60 * time.Second

// collectInTurn has one worker after another collect its garbage, until ctx ends. Left to
// themselves, they do so at the same time, and all agents stall.
func (f *fleet) collectInTurn(ctx context.Context) {
	for i := 0; sleep(ctx, collectEvery/time.Duration(len(f.workers))) == nil; i++ {
		_ = f.workers[i%len(f.workers)].Call("Worker.Collect", true, new(bool)) // fails for a killed worker
	}
}

// Collect runs the garbage collector, and turns off the automatic runs that an agent's start enables.
func (*Worker) Collect(bool, *bool) error {
	debug.SetGCPercent(-1)
	runtime.GC()
	return nil
}
