package postgres

import (
	"crypto/sha256"
	"sync"
	"sync/atomic"

	"github.com/forestall/forestall/internal/host/procset"
)

// memory is what the driver remembers about one resource between calls, until the resource is
// removed or the agent restarts. Monitor uses it concurrently with tasks.
type memory struct {
	launched   cell[procset.Proc]
	backlog    cell[backlog]
	reloaded   cell[reloaded]
	comparison cell[comparison]
	vitals     cell[*vitals]
	successor  cell[successor]
	archive    cell[*archiveWatch]
	slotCopies cell[slotCopyState]
	client     cell[[sha256.Size]byte] // see clientDigest
	frozen     cell[bool]              // freezeSetting is on, but not in the spec
	restarting cell[bool]              // the driver restarts the standby outside a task
}

func (s *server) memory() *memory {
	if m, ok := s.memories.get(s.dir); ok {
		return m
	}
	return s.memories.getOrSet(s.dir, new(memory))
}

// cell holds an optional value. The zero value is empty and safe for concurrent use.
type cell[V any] struct{ p atomic.Pointer[V] }

func (c *cell[V]) get() (value V, ok bool) {
	if p := c.p.Load(); p != nil {
		return *p, true
	}
	return value, false
}

func (c *cell[V]) set(value V) { c.p.Store(&value) }

func (c *cell[V]) clear() { c.p.Store(nil) }

// memo is an in-memory map for state that need not survive a restart of the agent. The zero
// value is empty and safe for concurrent use.
type memo[K comparable, V any] struct{ m sync.Map }

func (m *memo[K, V]) get(key K) (V, bool) {
	stored, _ := m.m.Load(key)
	value, ok := stored.(V)
	return value, ok
}

func (m *memo[K, V]) getOrSet(key K, value V) V {
	stored, _ := m.m.LoadOrStore(key, value)
	return stored.(V)
}

func (m *memo[K, V]) set(key K, value V) { m.m.Store(key, value) }

func (m *memo[K, V]) delete(key K) { m.m.Delete(key) }
