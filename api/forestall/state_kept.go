package forestall

// VerbDiscardKept makes an agent delete the kept files that Task.KeptID names. Only an operator
// causes it.
const VerbDiscardKept TaskVerb = "discard-kept"

// TrafficHistory records whether clients may have written to a resource. It is empty if that is
// unknown, as for a standby of an earlier release.
type TrafficHistory string

// Values of TrafficHistory.
const (
	NeverServed TrafficHistory = "none"
	HasServed   TrafficHistory = "served"
)
