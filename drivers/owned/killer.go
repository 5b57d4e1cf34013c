package owned

import (
	"context"
	"errors"
	"sync"

	"github.com/forestall/forestall/internal/host/procset"
)

// Killer kills the processes of a resource without accessing a disk. Its success does
// not prove a fence, because it may work from outdated information.
type Killer func(ctx context.Context) error

// KillMatching returns a Killer for the processes that match.
func KillMatching(match func(procset.Proc) bool) Killer {
	return func(ctx context.Context) error {
		return procset.Kill(ctx, func() ([]procset.Proc, error) { return procset.Find(match) })
	}
}

// KillMarked returns a Killer for the processes that have p's marker. It reads the memory
// of every process, which can block on one that waits for a disk. Combine it with a Killer
// that does not.
func (p Place) KillMarked() Killer {
	marker := p.Marker()
	return KillMatching(func(q procset.Proc) bool { return q.Bears(marker) })
}

// KillAll returns a Killer that runs killers concurrently and waits for all of them.
func KillAll(killers ...Killer) Killer {
	return func(ctx context.Context) error {
		errs := make([]error, len(killers))
		var wg sync.WaitGroup
		for i, kill := range killers {
			wg.Go(func() { errs[i] = kill(ctx) })
		}
		wg.Wait()
		return errors.Join(errs...)
	}
}
