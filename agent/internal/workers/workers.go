// Package workers runs one goroutine for each value in a changing set.
package workers

import (
	"context"
	"sync"
)

// Set holds the running goroutines by ID. The zero value is an empty set.
type Set[V any] struct {
	reconciling sync.Mutex // held throughout Reconcile

	mu      sync.Mutex // guards running; never held while waiting for a goroutine
	running map[string]worker[V]
	wg      sync.WaitGroup
}

type worker[V any] struct {
	value  V
	cancel context.CancelFunc
	done   chan struct{}
}

// Get returns the value with the given ID, or the zero value.
func (s *Set[V]) Get(id string) (v V) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.running[id].value
}

// All returns a copy of the running values, by ID.
func (s *Set[V]) All() map[string]V {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make(map[string]V, len(s.running))
	for id, r := range s.running {
		out[id] = r.value
	}
	return out
}

// Reconcile stops the goroutines whose value is missing from want or has changed, and starts
// one for each new value. A goroutine has exited before its replacement starts.
func (s *Set[V]) Reconcile(ctx context.Context, want map[string]V, same func(a, b V) bool, run func(context.Context, V)) {
	s.reconciling.Lock()
	defer s.reconciling.Unlock()
	stopping := map[string]worker[V]{}
	for id, r := range s.running { // only Reconcile writes it
		if v, ok := want[id]; !ok || !same(v, r.value) {
			r.cancel()
			stopping[id] = r
		}
	}
	for _, r := range stopping {
		<-r.done
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running == nil {
		s.running = map[string]worker[V]{}
	}
	for id := range stopping {
		delete(s.running, id)
	}
	for id, v := range want {
		if _, ok := s.running[id]; ok {
			continue
		}
		ctx, cancel := context.WithCancel(ctx)
		r := worker[V]{value: v, cancel: cancel, done: make(chan struct{})}
		s.running[id] = r
		s.wg.Go(func() {
			defer close(r.done)
			defer cancel()
			run(ctx, v)
		})
	}
}

// Stop stops all goroutines and waits for them.
func (s *Set[V]) Stop() {
	s.Reconcile(context.Background(), nil, nil, nil)
	s.wg.Wait()
}
