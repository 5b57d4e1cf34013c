package detect

// Signal names of the evidence that fixed rules produce. Every model takes the Value of such
// evidence as a probability of failure.
const (
	// FaultSuffix marks a known precursor of a failure, such as I/O errors.
	FaultSuffix = ".fault"
	// SustainedSuffix marks a series that has stayed far above its normal level.
	SustainedSuffix = ".sustained"
	// SignalNetworkLatency is a sustained rise of the host's round-trip times.
	SignalNetworkLatency = "host.net.latency" + SustainedSuffix

	// SlowProbeSuffix marks a probe that has stayed close to the callers' timeout, and
	// DelayedProbeSuffix one that has taken much longer than normal. Both end like a forecast,
	// because all other probe signals are verdicts.
	SlowProbeSuffix    = ".slow.forecast"
	DelayedProbeSuffix = ".delayed.forecast"
)
