package forestall

import "time"

// CauseClass is the origin of a risk. It determines whether a move would help.
type CauseClass string

// Cause classes, which identify where the problem behind a piece of evidence originates.
const (
	CauseHost     CauseClass = "host"     // the host; a move helps
	CauseWorkload CauseClass = "workload" // the workload or its load; a move does not help
	CausePath     CauseClass = "path"     // the network path from one probing node
	CauseSensor   CauseClass = "sensor"   // faulty telemetry
)

// Evidence is the latest result of one detector or probe for one resource. Agents send
// evidence to the leader and keep the raw samples.
type Evidence struct {
	Resource ResourceID `json:"resource"`
	Signal   string     `json:"signal"`  // such as memory.forecast, probe.work, latency.level
	Vantage  NodeID     `json:"vantage"` // observing node; the server sets it from the certificate
	Value    float64    `json:"value"`   // strength of the indication of failure, from 0 to 1
	Cause    CauseClass `json:"cause,omitempty"`
	Reason   string     `json:"reason,omitempty"` // human-readable explanation
	// Hard marks a certain failure: all of the resource's processes have exited.
	Hard bool `json:"hard,omitempty"`
	// PassedBefore marks the failure of a probe that has passed from the same node earlier. It
	// lets a new leader distinguish a network partition from a firewall.
	PassedBefore bool `json:"passed_before,omitempty"`
	// Failure is how a probe failed. It is empty for other evidence.
	Failure ProbeFailure `json:"failure,omitempty"`
	// Status is the HTTP status that a failing probe did not accept, or 0.
	Status int `json:"status,omitempty"`
	// Measure, Limit and Unit describe the measurement behind Value. A Limit of 0 means
	// none.
	Measure float64 `json:"measure,omitempty"`
	Limit   float64 `json:"limit,omitempty"`
	Unit    string  `json:"unit,omitempty"`
	// ToLimit is the forecast of the time until Measure reaches Limit.
	ToLimit *Forecast `json:"to_limit,omitempty"`
	// PaceSeconds is the time in which the series of a long-term forecast has just risen by as
	// much as is still free. A move waits until that is within its deadline. 0 means unknown.
	PaceSeconds uint32 `json:"pace_seconds,omitempty"`
	// Signals holds the inputs of learned models, in the order of detect.Signals. It is
	// nil if they are unavailable.
	Signals []float32 `json:"signals,omitempty"`
	// History summarizes the recent course of the signal for the scoring model; see
	// detect.Course. It is nil if the signal is calm or has no course.
	History []float32 `json:"history,omitempty"`
	At      time.Time `json:"at"`  // time of observation, in UTC
	TTL     Duration  `json:"ttl"` // the evidence expires at At + TTL
}

// Fresh reports whether e has not expired and is at most skew in the future.
func (e Evidence) Fresh(now time.Time, skew time.Duration) bool {
	return !e.At.After(now.Add(skew)) && now.Sub(e.At) <= e.TTL.D()
}

// Forecast estimates the time until an event. Lower and Upper bound the central 80%
// interval. Probability is the chance that the event occurs within Horizon.
type Forecast struct {
	Median      Duration `json:"median"`
	Lower       Duration `json:"lower"`
	Upper       Duration `json:"upper"`
	Horizon     Duration `json:"horizon"`
	Probability float64  `json:"probability"` // in [0, 1]
}

// FailureScore is the calibrated probability, in percent, that a resource
// fails within Horizon of At. Derivation: docs/adr/0007-failure-score.md.
type FailureScore struct {
	Resource   ResourceID     `json:"resource"`
	Percent    float64        `json:"percent"` // in [0, 100]
	Horizon    Duration       `json:"horizon"` // prediction period; always positive
	Cause      CauseClass     `json:"cause,omitempty"`
	Confidence float64        `json:"confidence"` // in [0, 1]: share of the expected evidence that is fresh
	Model      string         `json:"model"`      // name and version
	At         time.Time      `json:"at"`         // time of the newest evidence used, in UTC
	Why        []Contribution `json:"why"`        // largest first; they sum to Percent
	// Shadow is a learned model's score for the same resource, or nil.
	Shadow *ShadowScore `json:"shadow,omitempty"`
	// ToFailure is the earliest forecast of a host-caused failure, or nil.
	ToFailure *Forecast `json:"to_failure,omitempty"`
	// Stale is true if the resource's agent is not reporting, so the score is outdated.
	// Age is the time since its last report. The leader sets both when the score is read.
	Stale bool     `json:"stale,omitempty"`
	Age   Duration `json:"age,omitempty"`
}

// ShadowScore is the failure probability, in percent, according to a learned model
// alone.
type ShadowScore struct {
	Model   string  `json:"model"`
	Known   bool    `json:"known"`   // false during warm-up; Reason then gives the time remaining
	Percent float64 `json:"percent"` // in [0, 100]
	Reason  string  `json:"reason"`  // human-readable explanation
	// Promoted is true if the model contributes to the Failure Score.
	Promoted bool `json:"promoted,omitempty"`
}

// FalsePositiveMoves counts how often a group's score called for a switchover and no
// failure followed. At is sorted by threshold, and is empty if the group has not been
// observed.
type FalsePositiveMoves struct {
	Watched Duration         `json:"watched"`
	At      []ThresholdMoves `json:"at,omitempty"`
}

// ThresholdMoves is the number of false-positive switchovers at one threshold.
type ThresholdMoves struct {
	Percent int `json:"percent"`
	Moves   int `json:"moves"`
}

// Contribution is one signal's part of a score.
type Contribution struct {
	Signal  string     `json:"signal"`
	Percent float64    `json:"percent"` // points contributed to the score
	Cause   CauseClass `json:"cause,omitempty"`
	Reason  string     `json:"reason"` // human-readable explanation
}
