package proxy

import (
	"hash/maphash"
	"time"

	"github.com/forestall/forestall/routing/internal/pace"
)

var targetSeed = maphash.MakeSeed()

// repeatedError recognizes a client that repeats one failing URL, while an endpoint serves the others of its kind.
type repeatedError struct {
	target   uint64
	kind     pace.Kind
	sparedAt time.Time // another target of that kind was served
}

// note records an outcome, and reports whether it is such an error.
func (r *repeatedError) note(e *expected, how outcome, now time.Time) bool {
	const memory = 15 * time.Second
	switch same := e.targetHash == r.target; {
	case how == serverError && same:
		return now.Sub(r.sparedAt) < memory
	case how == serverError:
		*r = repeatedError{target: e.targetHash, kind: e.kind}
	case how == served && same:
		*r = repeatedError{}
	case how == served && e.kind == r.kind:
		r.sparedAt = now
	}
	return false
}
