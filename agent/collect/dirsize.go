//go:build linux

package collect

import (
	"time"

	"golang.org/x/sys/unix"
)

// Limits on stat calls per sample and on tracked files. 2000 calls cost about 3 ms of system
// time. A tree within the first limit is measured exactly every second. A tree within the
// second is measured every few seconds, and its growing files every second. A larger one is
// covered only by the file system's usage (host.disk.used).
const (
	statsPerSample = 2000
	maxFiles       = 50_000
	hotFor         = time.Minute
)

// dirSize tracks the sum of the file sizes below a directory, which is how an application
// counts its own quota.
type dirSize struct {
	root        string
	dirs        map[string]*dirEntry
	files       []fileEntry
	free        []int          // unused indexes of files
	byPath      map[string]int // index into files
	hot         map[int]time.Time
	cursor      int // index of the next file to check
	queue       []string
	total       float64
	fullyListed bool // every directory was listed at least once
	tooBig      bool
	budget      int // stat calls per sample

	scratch []byte
}

type dirEntry struct {
	mtime  unix.Timespec
	listed bool // any later change will update mtime
}

type fileEntry struct {
	path string // empty: free
	size int64
}

func newDirSize(root string) *dirSize {
	return &dirSize{
		root: root, budget: statsPerSample, dirs: map[string]*dirEntry{root: {}}, byPath: map[string]int{}, hot: map[int]time.Time{},
	}
}

// sample returns the size. It returns false before the first full scan, if the directory does
// not exist, or if it has too many files.
func (d *dirSize) sample(now time.Time, buf []byte) (size float64, ok bool) {
	if d.tooBig {
		return 0, false
	}
	looks := d.budget
	// Check directories first. A changed mtime indicates new, removed or renamed entries.
	if len(d.queue) == 0 {
		for path := range d.dirs {
			d.queue = append(d.queue, path)
		}
	}
	for ; len(d.queue) > 0 && looks > 0; looks-- {
		path := d.queue[len(d.queue)-1]
		d.queue = d.queue[:len(d.queue)-1]
		looks -= d.list(path, now, buf)
	}
	if len(d.queue) == 0 {
		d.fullyListed = true
	}
	for i, since := range d.hot {
		if looks <= 0 {
			break
		}
		looks--
		d.restat(i, now)
		if now.Sub(since) > hotFor {
			delete(d.hot, i)
		}
	}
	for range min(looks, len(d.files)) {
		if d.cursor >= len(d.files) {
			d.cursor = 0
		}
		if _, hot := d.hot[d.cursor]; !hot {
			d.restat(d.cursor, now)
		}
		d.cursor++
	}
	_, exists := d.dirs[d.root]
	if !exists {
		d.dirs[d.root] = &dirEntry{} // the directory may be recreated
		return 0, false
	}
	return d.total, d.fullyListed && !d.tooBig
}

// list reads a directory's entries if its mtime has changed. It returns the number of stat
// calls for new entries.
func (d *dirSize) list(path string, now time.Time, buf []byte) (looks int) {
	entry := d.dirs[path]
	var st unix.Stat_t
	if entry == nil {
		return 0
	}
	if err := unix.Lstat(path, &st); err != nil || st.Mode&unix.S_IFMT != unix.S_IFDIR {
		delete(d.dirs, path)
		return 0
	}
	if entry.listed && entry.mtime == st.Mtim {
		return 0
	}
	// Timestamps have the resolution of a kernel tick, so a recent mtime may hide another entry
	// created within the same tick.
	entry.listed = now.Sub(time.Unix(st.Mtim.Unix())) > time.Second
	entry.mtime = st.Mtim
	eachEntry(path, buf, func(name []byte) bool {
		d.scratch = append(append(append(d.scratch[:0], path...), '/'), name...)
		if _, known := d.byPath[string(d.scratch)]; known { // looked up without allocation
			return true
		}
		if _, known := d.dirs[string(d.scratch)]; known {
			return true
		}
		child := string(d.scratch)
		looks++
		var st unix.Stat_t
		if unix.Lstat(child, &st) != nil {
			return true
		}
		switch st.Mode & unix.S_IFMT {
		case unix.S_IFDIR:
			d.dirs[child] = &dirEntry{}
			d.queue = append(d.queue, child)
			d.fullyListed = false
		case unix.S_IFREG:
			if len(d.byPath) >= maxFiles {
				d.tooBig = true
				return false
			}
			d.add(child, st.Size, now)
		}
		return true
	})
	return looks
}

func (d *dirSize) add(path string, size int64, now time.Time) {
	i := len(d.files)
	if n := len(d.free); n > 0 {
		i, d.free = d.free[n-1], d.free[:n-1]
	} else {
		d.files = append(d.files, fileEntry{})
	}
	d.files[i] = fileEntry{path: path, size: size}
	d.byPath[path] = i
	d.hot[i] = now
	d.total += float64(size)
}

// restat updates the size of one file.
func (d *dirSize) restat(i int, now time.Time) {
	f := &d.files[i]
	if f.path == "" {
		return
	}
	var st unix.Stat_t
	if unix.Lstat(f.path, &st) != nil {
		d.total -= float64(f.size)
		delete(d.byPath, f.path)
		delete(d.hot, i)
		d.files[i] = fileEntry{}
		d.free = append(d.free, i)
		return
	}
	if st.Size != f.size {
		d.total += float64(st.Size - f.size)
		f.size = st.Size
		d.hot[i] = now
	}
}
