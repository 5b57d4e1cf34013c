package forestall

// ProbeFailure is how a probe failed. The empty value, which earlier agents report, counts as
// silence: the resource may only be slow or briefly unreachable (docs/adr/0329).
type ProbeFailure string

// Values of ProbeFailure.
const (
	ProbeNoConnection  ProbeFailure = "no_connection"  // silence: no connection was established in time
	ProbeNoResponse    ProbeFailure = "no_response"    // silence: it connected, and then timed out
	ProbeNoSession     ProbeFailure = "no_session"     // a database ignores new sessions, or cannot start one, although it has free slots
	ProbeBusy          ProbeFailure = "busy"           // the resource responded, but is overloaded or too slow
	ProbeRefused       ProbeFailure = "refused"        // the port is closed
	ProbeWrongResponse ProbeFailure = "wrong_response" // the resource returned a definite error
	// ProbeInconclusive is a fault of the probe itself, and no evidence about the resource. It is
	// reported with Value 0, as the signal "probe.NAME" + InconclusiveSuffix.
	ProbeInconclusive ProbeFailure = "inconclusive"
	// ProbeOnlySmallPackets accompanies a probe that has passed on a path that drops full-sized packets.
	ProbeOnlySmallPackets ProbeFailure = "only_small_packets"
	// ProbeReconnected marks the first pass after ProbeNoConnection. Agents report only the latest result, so the leader may miss the failure.
	ProbeReconnected ProbeFailure = "reconnected"
)

// TimedOut reports whether the probe connected, but was not served.
func (f ProbeFailure) TimedOut() bool { return f == ProbeNoResponse || f == ProbeNoSession }

// InconclusiveSuffix ends the signal of an inconclusive probe. Earlier servers would count any
// other signal than a forecast as a passing probe.
const InconclusiveSuffix = ".inconclusive.forecast"

// Fault is a condition of its host because of which a running resource rejects writes.
type Fault string

// Values of Fault.
const (
	FaultNoSpace Fault = "no_space" // no free blocks, inodes or quota
	FaultStorage Fault = "storage"  // I/O errors, or a read-only file system
)
