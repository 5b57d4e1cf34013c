package fsm

import (
	"errors"
	"fmt"

	"github.com/forestall/forestall/api/forestall"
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

// sentinel pairs a sentinel error with the code that represents it in snapshots. A code must
// never be reused.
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

// refusal is the error of a rejected request. After a snapshot restore, errors.Is still finds
// the same sentinel, and errors.As the same field errors.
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

// toRefusal converts a command's error to the form that is stored.
func toRefusal(err error) *refusal {
	r := &refusal{message: err.Error()}
	for _, s := range sentinels {
		if errors.Is(err, s.err) {
			r.code = s.code
			break
		}
	}
	if fs, ok := errors.AsType[forestall.FieldErrors](err); ok {
		r.fields = fs
	} else if f, ok := errors.AsType[*forestall.FieldError](err); ok {
		r.fields = forestall.FieldErrors{f}
	}
	if r.code == "" && len(r.fields) > 0 { // the result of a Validate method
		r.code = "invalid"
	}
	if r.code == "" {
		panic(fmt.Sprintf("fsm: refusal without a sentinel: %v", err))
	}
	return r
}

// refusef formats an error that wraps ErrRefused, for a failed safety check.
func refusef(format string, args ...any) error {
	return fmt.Errorf(format+": %w", append(args, forestall.ErrRefused)...)
}

// badField returns a validation error for one field.
func badField(field, value, remedy string) error {
	return fmt.Errorf("%w: %w", forestall.ErrInvalid, &forestall.FieldError{Field: field, Value: value, Remedy: remedy})
}

func unknown(what string, id any) error {
	return fmt.Errorf("%s %q: %w", what, id, forestall.ErrUnknown)
}
