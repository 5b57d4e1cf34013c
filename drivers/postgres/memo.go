package postgres

import "sync"

// memo is an in-memory map for state that need not survive a restart of the agent. The zero
// value is empty and safe for concurrent use.
type memo[K comparable, V any] struct{ m sync.Map }

func (m *memo[K, V]) get(key K) (V, bool) {
	stored, _ := m.m.Load(key)
	value, ok := stored.(V)
	return value, ok
}

func (m *memo[K, V]) set(key K, value V) { m.m.Store(key, value) }

func (m *memo[K, V]) delete(key K) { m.m.Delete(key) }
