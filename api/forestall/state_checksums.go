package forestall

import "time"

// ChecksumState reports the page checksum failures that a database server has counted.
type ChecksumState struct {
	// Failed lists databases that have had a failure since their statistics were reset or lost in a crash.
	Failed []string `json:"failed,omitempty"`
	// ResetAt is when an operator last reset the statistics of a database, or the zero time.
	ResetAt time.Time `json:"reset_at,omitzero"`
}
