// Package memdisk simulates a disk for Raft's log, vote and snapshots. Completed
// writes survive a crash, and interrupted ones are atomic. Tests can make the disk
// slow or full, or make it hang.
package memdisk

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
)

// Disk is one host's simulated disk. It is safe for concurrent use.
type Disk struct {
	mu      sync.Mutex // guards all below, volumes too
	volumes map[string]*Volume
	slow    time.Duration
	full    bool
	hung    chan struct{} // closed when the hang ends; nil if the disk is not hung
	pending []*write      // writes in progress, oldest first
}

// Volume is one server's storage. It implements raft.LogStore and raft.StableStore.
type Volume struct {
	disk      *Disk
	name      string
	logs      map[uint64]*raft.Log
	low, high uint64 // 0: no entries
	keys      map[string][]byte
	snapshots []*snapshot // newest first
}

// write is a write in progress. After a crash, it may or may not be on the disk.
type write struct {
	volume string
	do     func(*Volume)
}

// New returns an empty disk.
func New() *Disk { return &Disk{volumes: map[string]*Volume{}} }

// Volume returns the named volume, creating it if needed.
func (d *Disk) Volume(name string) *Volume {
	d.mu.Lock()
	defer d.mu.Unlock()
	v := d.volumes[name]
	if v == nil {
		v = &Volume{disk: d, name: name, logs: map[uint64]*raft.Log{}, keys: map[string][]byte{}}
		d.volumes[name] = v
	}
	return v
}

// Entries calls f for each entry of each log, in no order.
func (d *Disk) Entries(f func(volume string, l *raft.Log)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for name, v := range d.volumes {
		for _, l := range v.logs {
			f(name, l)
		}
	}
}

// Hang blocks writes until the returned function is called.
func (d *Disk) Hang() (answer func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.hung != nil {
		return func() {}
	}
	hung := make(chan struct{})
	d.hung = hung
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		if d.hung == hung {
			d.resume()
		}
	}
}

// resume ends a hang. The caller holds mu.
func (d *Disk) resume() {
	if d.hung != nil {
		close(d.hung)
		d.hung = nil
	}
}

// Slow sets the latency of each write.
func (d *Disk) Slow(by time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.slow = by
}

// SetFull makes writes fail with ENOSPC, or succeed again.
func (d *Disk) SetFull(full bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.full = full
}

// Crash returns the disk as a restarted process would find it. Writes in progress are
// included if kept is true. Later writes to d do not affect the result.
func (d *Disk) Crash(kept bool) *Disk {
	d.mu.Lock()
	defer d.mu.Unlock()
	next := New()
	for name, v := range d.volumes {
		next.volumes[name] = &Volume{disk: next, name: name, logs: maps.Clone(v.logs), low: v.low, high: v.high, keys: maps.Clone(v.keys), snapshots: slices.Clone(v.snapshots)}
	}
	for _, w := range d.pending {
		if kept {
			w.do(next.volumes[w.volume])
		}
	}
	d.resume() // let the crashed process's goroutines finish
	return next
}

// write applies do after the disk's latency and any hang.
func (v *Volume) write(do func(*Volume)) error {
	d, w := v.disk, &write{v.name, do}
	d.mu.Lock()
	if d.full {
		d.mu.Unlock()
		return fmt.Errorf("write %s: %w", v.name, syscall.ENOSPC)
	}
	d.pending = append(d.pending, w)
	slow := d.slow
	d.mu.Unlock()
	time.Sleep(slow)
	d.mu.Lock()
	for d.hung != nil {
		hung := d.hung
		d.mu.Unlock()
		<-hung
		d.mu.Lock()
	}
	defer d.mu.Unlock()
	d.pending = slices.DeleteFunc(d.pending, func(p *write) bool { return p == w })
	do(v)
	return nil
}

// FirstIndex implements raft.LogStore.
func (v *Volume) FirstIndex() (uint64, error) {
	v.disk.mu.Lock()
	defer v.disk.mu.Unlock()
	return v.low, nil
}

// LastIndex implements raft.LogStore.
func (v *Volume) LastIndex() (uint64, error) {
	v.disk.mu.Lock()
	defer v.disk.mu.Unlock()
	return v.high, nil
}

// GetLog implements raft.LogStore.
func (v *Volume) GetLog(index uint64, to *raft.Log) error {
	v.disk.mu.Lock()
	defer v.disk.mu.Unlock()
	l, ok := v.logs[index]
	if !ok {
		return raft.ErrLogNotFound
	}
	*to = *l
	return nil
}

// StoreLog implements raft.LogStore.
func (v *Volume) StoreLog(l *raft.Log) error { return v.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (v *Volume) StoreLogs(logs []*raft.Log) error {
	logs = slices.Clone(logs)
	return v.write(func(v *Volume) {
		for _, l := range logs {
			v.logs[l.Index] = l
			if v.low == 0 {
				v.low = l.Index
			}
			v.high = max(v.high, l.Index)
		}
	})
}

// DeleteRange implements raft.LogStore.
func (v *Volume) DeleteRange(lo, hi uint64) error {
	return v.write(func(v *Volume) {
		for i := lo; i <= hi; i++ {
			delete(v.logs, i)
		}
		if lo <= v.low {
			v.low = hi + 1
		}
		if hi >= v.high {
			v.high = lo - 1
		}
		if v.low > v.high {
			v.low, v.high = 0, 0
		}
	})
}

// Set implements raft.StableStore.
func (v *Volume) Set(key, value []byte) error {
	value = bytes.Clone(value)
	return v.write(func(v *Volume) { v.keys[string(key)] = value })
}

// Get implements raft.StableStore.
func (v *Volume) Get(key []byte) ([]byte, error) {
	v.disk.mu.Lock()
	defer v.disk.mu.Unlock()
	return bytes.Clone(v.keys[string(key)]), nil
}

// errNumbers rejects integer values, which are unused: server/consensus stores the term and
// the vote in one record.
var errNumbers = errors.New("memdisk does not support integer values")

// SetUint64 implements raft.StableStore.
func (v *Volume) SetUint64([]byte, uint64) error { return errNumbers }

// GetUint64 implements raft.StableStore.
func (v *Volume) GetUint64([]byte) (uint64, error) { return 0, errNumbers }

// Snapshots returns the volume's snapshot store.
func (v *Volume) Snapshots() raft.SnapshotStore { return snapshots{v} }

type snapshots struct{ *Volume }

type snapshot struct {
	meta raft.SnapshotMeta
	data bytes.Buffer
	on   *Volume
}

// Create implements raft.SnapshotStore. The snapshot becomes visible when it is
// closed.
func (s snapshots) Create(version raft.SnapshotVersion, index, term uint64, members raft.Configuration, membersAt uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	return &snapshot{on: s.Volume, meta: raft.SnapshotMeta{
		Version: version, ID: fmt.Sprintf("%d-%d-%d", term, index, time.Now().UnixNano()), Index: index, Term: term, Configuration: members, ConfigurationIndex: membersAt,
	}}, nil
}

// List implements raft.SnapshotStore.
func (s snapshots) List() ([]*raft.SnapshotMeta, error) {
	s.disk.mu.Lock()
	defer s.disk.mu.Unlock()
	var out []*raft.SnapshotMeta
	for _, x := range s.snapshots {
		out = append(out, new(x.meta))
	}
	return out, nil
}

// Open implements raft.SnapshotStore.
func (s snapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	s.disk.mu.Lock()
	defer s.disk.mu.Unlock()
	for _, x := range s.snapshots {
		if x.meta.ID == id {
			return new(x.meta), io.NopCloser(bytes.NewReader(x.data.Bytes())), nil
		}
	}
	return nil, nil, fmt.Errorf("no snapshot %s", id)
}

func (x *snapshot) Write(p []byte) (int, error) { return x.data.Write(p) }

// ID implements raft.SnapshotSink.
func (x *snapshot) ID() string { return x.meta.ID }

// Cancel implements raft.SnapshotSink.
func (x *snapshot) Cancel() error { return nil }

// Close publishes the snapshot and retains the previous one.
func (x *snapshot) Close() error {
	x.meta.Size = int64(x.data.Len())
	return x.on.write(func(v *Volume) {
		v.snapshots = append([]*snapshot{x}, v.snapshots[:min(1, len(v.snapshots))]...)
	})
}
