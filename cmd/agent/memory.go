package main

import (
	"context"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
)

// keepMemoryHeadroom raises the soft memory limit above floor while the memory in use needs that,
// until ctx ends. With many routes or connections, the garbage collector would otherwise run
// continuously. The limit is set again after each collection.
func keepMemoryHeadroom(ctx context.Context, floor int64) {
	runtime.AddCleanup(new([64]byte), func(struct{}) {
		if ctx.Err() == nil {
			debug.SetMemoryLimit(max(floor, neededMemory()))
			keepMemoryHeadroom(ctx, floor)
		}
	}, struct{}{})
}

// neededMemory returns the memory that a collection cannot free, plus a third for garbage.
func neededMemory() int64 {
	samples := []metrics.Sample{
		{Name: "/memory/classes/total:bytes"},
		{Name: "/gc/heap/live:bytes"},
		{Name: "/memory/classes/heap/objects:bytes"},
		{Name: "/memory/classes/heap/free:bytes"},
		{Name: "/memory/classes/heap/released:bytes"},
	}
	metrics.Read(samples)
	kept := samples[0].Value.Uint64() + samples[1].Value.Uint64()
	for _, s := range samples[2:] {
		kept -= s.Value.Uint64()
	}
	return int64(kept + kept/3)
}
