package libvirt

import (
	"context"
	"errors"
	"sync"
)

var errNoResponse = errors.New("libvirtd or the VM's storage did not respond in time; check the daemon, the network and the mounts")

// held maps each locked key to a channel that is closed when the key is unlocked.
var held sync.Map

func lock(ctx context.Context, key string) (unlock func(), err error) {
	released := make(chan struct{})
	for {
		other, taken := held.LoadOrStore(key, released)
		if !taken {
			return func() { held.Delete(key); close(released) }, nil
		}
		select {
		case <-other.(chan struct{}):
		case <-ctx.Done():
			return nil, errNoResponse
		}
	}
}

// exclusively runs do while no other call with the same key runs, and returns early if ctx ends.
// File operations on a hung mount cannot be interrupted, and then block only one thread per key.
func exclusively[T any](ctx context.Context, key string, do func() (T, error)) (T, error) {
	var result, none T
	unlock, err := lock(ctx, key)
	if err != nil {
		return none, err
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer unlock()
		result, err = do()
	}()
	select {
	case <-done:
		return result, err
	case <-ctx.Done():
		return none, errNoResponse
	}
}
