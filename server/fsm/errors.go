package fsm

import (
	"errors"
	"fmt"

	"github.com/forestall/forestall"
)

// Decoding errors. A server that encounters one in its log must stop, because its
// state would otherwise diverge from the other servers.
var (
	// ErrTooNew indicates data written by a newer release.
	ErrTooNew = errors.New("written by a newer release; upgrade this server to the release that the other servers run")
	// ErrCorrupt indicates data that is damaged or was not written by Forestall. Restore
	// the server from its peers.
	ErrCorrupt = errors.New("damaged")
)

// sentinel is an error of the vocabulary, with the code that is kept for it in
// snapshots. A code is never used for anything else.
type sentinel struct {
	code string
	err  error
}

var sentinels = []sentinel{
	{"stale_epoch", forestall.ErrStaleEpoch},
	{"busy", forestall.ErrBusy},
	{"conflict", forestall.ErrConflict},
	{"exists", forestall.ErrExists},
	{"unknown", forestall.ErrUnknown},
	{"permission_denied", forestall.ErrPermissionDenied},
	{"invalid", forestall.ErrInvalid},
	{"refused", forestall.ErrRefused},
}

// refusal is the answer to a request that changed nothing. It survives a
// snapshot and then still is the same sentinel to errors.Is, with the same
// fields to errors.As.
type refusal struct {
	code    string
	message string
	fields  forestall.FieldErrors
}

func (e *refusal) Error() string { return e.message }

func (e *refusal) Unwrap() []error {
	var out []error
	for _, s := range sentinels {
		if s.code == e.code {
			out = append(out, s.err)
		}
	}
	if len(e.fields) > 0 {
		out = append(out, e.fields)
	}
	return out
}

// refused turns an error of a command into the form that can be kept.
func refused(err error) *refusal {
	r := &refusal{message: err.Error()}
	for _, s := range sentinels {
		if errors.Is(err, s.err) {
			r.code = s.code
			break
		}
	}
	if r.code == "" {
		panic(fmt.Sprintf("fsm: refusal without a sentinel: %v", err))
	}
	if fs, ok := errors.AsType[forestall.FieldErrors](err); ok {
		r.fields = fs
	} else if f, ok := errors.AsType[*forestall.FieldError](err); ok {
		r.fields = forestall.FieldErrors{f}
	}
	return r
}

// no refuses for reasons of safety, in words.
func no(format string, args ...any) error {
	return fmt.Errorf(format+": %w", append(args, forestall.ErrRefused)...)
}

// badField refuses one field of what was given.
func badField(field, value, remedy string) error {
	return fmt.Errorf("%w: %w", forestall.ErrInvalid, &forestall.FieldError{Field: field, Value: value, Remedy: remedy})
}

func unknown(what string, id any) error {
	return fmt.Errorf("%s %q: %w", what, id, forestall.ErrUnknown)
}
