//go:build linux

package mounts

import (
	"errors"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// A file system that has not changed for idleAfter is measured only every idleEvery.
	idleAfter, idleEvery = time.Minute, 10 * time.Second
	// hungAfter is how long a measurement may take before the previous one is no longer reported.
	hungAfter = 10 * time.Second
)

// Amount is the usage of a file system's bytes or inodes. Limit is 0 if there is none.
type Amount struct{ Used, Limit float64 }

// Space is the usage of a file system. Blocks that are reserved for root do not count as available.
type Space struct {
	Bytes, Inodes Amount
	ID            unix.Fsid
}

// Measure returns the usage of the file system that holds dir.
func Measure(dir string) (Space, error) {
	var fs unix.Statfs_t
	if err := unix.Statfs(dir, &fs); err != nil {
		return Space{}, err
	}
	block, used := float64(fs.Bsize), float64(fs.Blocks-fs.Bfree)
	s := Space{Bytes: Amount{used * block, (used + float64(fs.Bavail)) * block}, ID: fs.Fsid}
	if fs.Files > fs.Ffree {
		s.Inodes = Amount{float64(fs.Files - fs.Ffree), float64(fs.Files)}
	}
	return s, nil
}

// Gauge measures one file system in the background. If that hangs, it blocks one thread.
type Gauge struct {
	Measure func() (Space, error)

	mu             sync.Mutex
	space          Space
	err            error
	running        bool
	began, changed time.Time
}

// Read returns the latest measurement, which is zero at first, and starts another if one is due.
func (g *Gauge) Read(now time.Time) (Space, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch age := now.Sub(g.began); {
	case g.running && age > hungAfter:
		return Space{}, errHung
	case !g.running && (age >= idleEvery || now.Sub(g.changed) < idleAfter):
		g.running, g.began = true, now
		go g.measure()
	}
	return g.space, g.err
}

var errHung = errors.New("the file system does not respond")

func (g *Gauge) measure() {
	space, err := g.Measure()
	g.mu.Lock()
	defer g.mu.Unlock()
	if space != g.space && g.space != (Space{}) {
		g.changed = g.began
	}
	g.space, g.err, g.running = space, err, false
}
