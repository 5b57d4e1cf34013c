package owned

import (
	"fmt"

	"github.com/forestall/forestall/drivers"
	"github.com/forestall/forestall/internal/host/procset"
)

// Loading tracks whether the process that loads a server's data makes progress. It measures
// CPU time, because a loading server may not respond to queries.
type Loading struct {
	first    procset.Proc
	advanced bool
}

// Note records a sample of the loading process.
func (l *Loading) Note(q procset.Proc) {
	if q.PID != l.first.PID {
		*l = Loading{first: q}
	}
	l.advanced = q.CPU > l.first.CPU
}

// Wrap adds drivers.ErrLoading to err if the process has made progress.
func (l *Loading) Wrap(err error) error {
	if !l.advanced {
		return err
	}
	return fmt.Errorf("%w: %w", drivers.ErrLoading, err)
}
