package main

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// reserveHeap requests huge pages for the next bytes of this process's heap. Unlike real
// agents, the simulated ones share a TLB, and its misses would take CPU time that the servers
// need.
func reserveHeap(bytes int) {
	_ = unix.Madvise(make([]byte, bytes), unix.MADV_HUGEPAGE) // the benchmark also works without them
	runtime.GC()
}
