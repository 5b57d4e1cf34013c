package main

import (
	"context"
	"maps"
	"path/filepath"
	"sync"
	"time"

	"github.com/forestall/forestall/agent/guardian"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers/owned"
)

const (
	locateInterval = time.Second
	forgetAfter    = time.Minute
)

// fencer stops resources for a guardian, even if their directories are on a hung disk. It
// reads how to recognize a writer's processes while the lease is still valid.
type fencer struct {
	resources string // parent of the resource directories
	cgroup    string

	mu      sync.Mutex // guards writers and its values; never held during I/O
	writers map[forestall.ResourceID]*writer
}

type writer struct {
	killer   owned.Killer // nil until the directory has been read
	locating bool
	located  time.Time
}

func newFencer(resources, cgroup string) *fencer {
	// An absolute path spares the drivers a lookup of the working directory.
	return &fencer{resources: owned.PlaceOf(resources).String(), cgroup: cgroup, writers: map[forestall.ResourceID]*writer{}}
}

func (f *fencer) dir(id forestall.ResourceID) string { return filepath.Join(f.resources, string(id)) }

// track implements guardian.Config.Track.
func (f *fencer) track(id forestall.ResourceID) {
	f.mu.Lock()
	defer f.mu.Unlock()
	w := f.writers[id]
	if w == nil {
		maps.DeleteFunc(f.writers, func(_ forestall.ResourceID, w *writer) bool {
			return !w.locating && time.Since(w.located) > forgetAfter
		})
		w = &writer{}
		f.writers[id] = w
	}
	if w.locating || time.Since(w.located) < locateInterval {
		return
	}
	w.locating = true
	go func() {
		killer := locateResource(f.dir(id), id, f.cgroup)
		f.mu.Lock()
		defer f.mu.Unlock()
		w.locating, w.located = false, time.Now()
		if killer != nil { // a failing disk must not erase what is known
			w.killer = killer
		}
	}()
}

func (f *fencer) killer(id forestall.ResourceID) owned.Killer {
	f.mu.Lock()
	defer f.mu.Unlock()
	if w := f.writers[id]; w != nil && w.killer != nil {
		return w.killer
	}
	return defaultKiller(f.dir(id), id, f.cgroup)
}

// stop implements guardian.Config.Stop. It kills the resource's processes, which needs no disk
// access, and also calls the driver's stop function, which does. Only the driver can confirm
// the fence, because it also cancels pending starts.
func (f *fencer) stop(ctx context.Context, id forestall.ResourceID) error {
	kill, returned := f.killer(id), make(chan struct{})
	var killing sync.WaitGroup
	defer killing.Wait() // a late kill could hit the resource's next instance
	defer close(returned)
	killing.Go(func() {
		// Repeat the kill until the driver returns, even after ctx ends: the guardian cannot retry
		// while the driver is blocked, and a kill that finds nothing may precede a pending start.
		for {
			began := time.Now()
			attempt, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
			_ = kill(attempt) // only the driver's result confirms the fence
			cancel()
			select {
			case <-returned:
				return
			case <-time.After(pauseAfterKill(time.Since(began))):
			}
		}
	})
	return stopResource(ctx, f.dir(id), id, f.cgroup)
}

// pauseAfterKill limits repeated kills to a twentieth of the time, but begins one about every second.
// Each scans all processes of the host, at the guardian's high priority.
func pauseAfterKill(took time.Duration) time.Duration {
	return max(guardian.Tick, min(20*took, time.Second)-took)
}
