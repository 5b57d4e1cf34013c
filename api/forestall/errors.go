package forestall

import (
	"errors"
	"fmt"
)

// Sentinel errors. They are returned wrapped, so test for them with errors.Is. The
// comments give the corresponding gRPC status codes.
var (
	ErrUnknown          = errors.New("no such object")                                                  // API: NotFound
	ErrExists           = errors.New("already exists")                                                  // API: AlreadyExists
	ErrConflict         = errors.New("modified concurrently (etag differs)")                            // API: Aborted; read again, then retry
	ErrRefused          = errors.New("refused by a safety check")                                       // API: FailedPrecondition
	ErrBusy             = errors.New("another operation of the group is running")                       // API: FailedPrecondition
	ErrPulling          = errors.New("the image is being pulled")                                       // API: FailedPrecondition; repeat the call
	ErrStaleEpoch       = errors.New("stale epoch")                                                     // API: FailedPrecondition
	ErrInvalid          = errors.New("invalid")                                                         // API: InvalidArgument
	ErrNotLeader        = errors.New("this server is not the leader")                                   // API: Unavailable; retry safe
	ErrNoLeader         = errors.New("the cluster has no leader now")                                   // API: Unavailable; retry safe
	ErrOutcomeUnknown   = errors.New("the outcome is unknown: check the current state before retrying") // API: Unknown; retry only with the same request_id
	ErrPermissionDenied = errors.New("not permitted for this identity")                                 // API: PermissionDenied
	ErrUnavailable      = errors.New("temporarily unavailable")                                         // API: Unavailable; retry safe
)

// FieldError is a validation error in one field of a user's input.
type FieldError struct {
	Field  string // path, such as groups[3].policy.activate
	Value  string // as the user wrote it; empty when missing
	Remedy string // what to write instead, in the imperative
	Line   int    // 1-based line in the user's file; 0 when unknown
}

func (e *FieldError) Error() string {
	at := ""
	if e.Line > 0 {
		at = fmt.Sprintf("line %d: ", e.Line)
	}
	if e.Value == "" {
		return fmt.Sprintf("%s%s: %s", at, e.Field, e.Remedy)
	}
	return fmt.Sprintf("%s%s: %s: %s", at, e.Field, e.Value, e.Remedy)
}

// FieldErrors lists all validation errors of a document, in document order.
type FieldErrors []*FieldError

func (e FieldErrors) Error() string {
	s := ""
	for i, f := range e {
		if i > 0 {
			s += "\n"
		}
		s += f.Error()
	}
	return s
}

// Unwrap returns the individual errors, for errors.As.
func (e FieldErrors) Unwrap() []error {
	out := make([]error, len(e))
	for i, f := range e {
		out[i] = f
	}
	return out
}
