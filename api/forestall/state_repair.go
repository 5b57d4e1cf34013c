package forestall

import "time"

// RepairCause is the reason why a copy of a database could not be made a standby.
type RepairCause string

// Values of RepairCause. Only RepairDiverged allows a new copy in place of the existing one.
const (
	RepairUnknown       RepairCause = "unknown"       // the failure is not classified
	RepairSource        RepairCause = "source"        // the primary is unreachable, overloaded or not serving
	RepairConfiguration RepairCause = "configuration" // a setting or an account is wrong
	RepairSlow          RepairCause = "slow"          // the standby needs more time
	RepairHost          RepairCause = "host"          // the standby's host cannot run it
	RepairDiverged      RepairCause = "diverged"      // the data has diverged, is damaged or cannot catch up
)

// RepairFailure describes the last failed attempt to make a copy of a database a standby again.
type RepairFailure struct {
	Cause    RepairCause `json:"cause"`
	Error    string      `json:"error"`
	Remedy   string      `json:"remedy"`
	Failures int         `json:"failures"` // consecutive failed attempts, whatever their causes
	At       time.Time   `json:"at"`
}
