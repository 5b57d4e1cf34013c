package forestall

import "errors"

// Sentinel errors. They are returned wrapped, so test for them with errors.Is. The
// comments give the corresponding gRPC status codes.
var (
	ErrUnknown          = errors.New("no such object")                                                  // API: NotFound
	ErrExists           = errors.New("already exists")                                                  // API: AlreadyExists
	ErrConflict         = errors.New("modified concurrently (etag differs)")                            // API: Aborted; read again, then retry
	ErrRefused          = errors.New("refused by a safety check")                                       // API: FailedPrecondition
	ErrBusy             = errors.New("another operation of the group is running")                       // API: FailedPrecondition
	ErrStaleEpoch       = errors.New("stale epoch")                                                     // API: FailedPrecondition
	ErrInvalid          = errors.New("invalid")                                                         // API: InvalidArgument
	ErrNotLeader        = errors.New("this server is not the leader")                                   // API: Unavailable; retry safe
	ErrNoLeader         = errors.New("the cluster has no leader now")                                   // API: Unavailable; retry safe
	ErrOutcomeUnknown   = errors.New("the outcome is unknown: check the current state before retrying") // API: Unknown; retry only with the same request_id
	ErrPermissionDenied = errors.New("not permitted for this identity")                                 // API: PermissionDenied
	ErrUnavailable      = errors.New("temporarily unavailable")                                         // API: Unavailable; retry safe
)
