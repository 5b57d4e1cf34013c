package main

import (
	"context"
	"runtime"
	"runtime/debug"
	"testing"
	"time"

	"github.com/forestall/forestall/internal/host/local"
)

func TestMemoryLimitFollowsTheMemoryInUse(t *testing.T) {
	const floor = 128 << 20
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(floor))
	keepMemoryHeadroom(t.Context(), floor)
	await := func(what string, ok func(limit int64) bool) {
		t.Helper()
		if err := local.Until(t.Context(), 30*time.Second, what, func(context.Context) (bool, error) {
			runtime.GC()
			return ok(debug.SetMemoryLimit(-1)), nil
		}); err != nil {
			t.Fatal(err)
		}
	}
	used := make([]byte, 2*floor)
	await("a limit above the memory in use", func(limit int64) bool { return limit > 2*floor })
	runtime.KeepAlive(used)
	await("the configured limit", func(limit int64) bool { return limit == floor })
}
