package prober

import (
	"hash/maphash"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

const (
	batchSize = 16
	// maxTurn is how long a slow probe delays the next one in its batch.
	maxTurn = time.Millisecond
)

// batch is a schedule that several probes share, because waking the agent costs about as much CPU
// time as a probe. They run in turn, so that they do not add to each other's measured latency.
type batch struct {
	every     time.Duration
	origin    time.Time
	seed      maphash.Seed
	turn      chan struct{}
	resources map[forestall.ResourceID]bool // guarded by batches.mu
}

// batches assigns probes to batches. The zero value is ready to use.
type batches struct {
	mu  sync.Mutex
	all []*batch
}

// join returns a batch with the given interval. The probes of one resource get different batches,
// so that they observe it at different times.
func (bs *batches) join(r forestall.ResourceID, every time.Duration) *batch {
	bs.mu.Lock()
	defer bs.mu.Unlock()
	for _, b := range bs.all {
		if b.every == every && len(b.resources) < batchSize && !b.resources[r] {
			b.resources[r] = true
			return b
		}
	}
	b := &batch{
		every: every, origin: time.Now().Add(-rand.N(every)), seed: maphash.MakeSeed(),
		turn: make(chan struct{}, 1), resources: map[forestall.ResourceID]bool{r: true},
	}
	bs.all = append(bs.all, b)
	return b
}

func (bs *batches) leave(b *batch, r forestall.ResourceID) {
	bs.mu.Lock()
	defer bs.mu.Unlock()
	delete(b.resources, r)
	bs.all = slices.DeleteFunc(bs.all, func(b *batch) bool { return len(b.resources) == 0 })
}

// untilNext returns the time until the batch's next run. Each run is up to a tenth of the interval
// early. Another few microseconds differ between calls, and shuffle the order of the probes.
func (b *batch) untilNext() time.Duration {
	age := time.Since(b.origin)
	for n := age/b.every + 1; ; n++ {
		jitter := time.Duration(maphash.Comparable(b.seed, n) % uint64(b.every/10))
		if wait := n*b.every - jitter - age; wait > 0 {
			return wait + rand.N(50*time.Microsecond)
		}
	}
}

// takeTurn waits for the preceding probes of the batch. The turn lasts until end is called, or for maxTurn.
func (b *batch) takeTurn() (end func()) {
	b.turn <- struct{}{}
	limit := time.AfterFunc(maxTurn, func() { <-b.turn })
	return func() {
		if limit.Stop() {
			<-b.turn
		}
	}
}
