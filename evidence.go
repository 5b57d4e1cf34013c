package forestall

import "time"

// CauseClass says what carries a risk, and so whether moving helps.
type CauseClass string

// The cause classes.
const (
	CauseHost     CauseClass = "host"     // moving helps
	CauseWorkload CauseClass = "workload" // moving spreads it: shed or scale
	CausePath     CauseClass = "path"     // the way there, seen from one vantage point
	CauseSensor   CauseClass = "sensor"   // the telemetry itself
)

// Evidence is one detector's or probe's newest word about one resource. It is
// what travels from agents to the leader; raw samples stay on the host.
type Evidence struct {
	Resource ResourceID `json:"resource"`
	Signal   string     `json:"signal"`  // such as memory.forecast, probe.work, latency.level
	Vantage  NodeID     `json:"vantage"` // the node that saw it; set by the server from the certificate
	Value    float64    `json:"value"`   // in [0, 1]: how much this speaks for failure
	Cause    CauseClass `json:"cause,omitempty"`
	Reason   string     `json:"reason,omitempty"` // in words, with numbers and units
	// Hard is a fact, not an inference: the whole process set is gone.
	Hard bool `json:"hard,omitempty"`
	// Measure, Limit and Unit are the raw figure behind Value; Limit 0 = none.
	Measure float64 `json:"measure,omitempty"`
	Limit   float64 `json:"limit,omitempty"`
	Unit    string  `json:"unit,omitempty"`
	// ToLimit is the forecast of the time until Measure reaches Limit.
	ToLimit *Forecast `json:"to_limit,omitempty"`
	// Signals are what learned models read, in the order of detect.Signals; nil: there
	// are none, or too little is known.
	Signals []float32 `json:"signals,omitempty"`
	At      time.Time `json:"at"`  // observed, UTC
	TTL     Duration  `json:"ttl"` // after At + TTL it says nothing
}

// Fresh reports whether e may still be used: not run out, and not from the
// future by more than skew.
func (e Evidence) Fresh(now time.Time, skew time.Duration) bool {
	return !e.At.After(now.Add(skew)) && now.Sub(e.At) <= e.TTL.D()
}

// Forecast is the time until something happens, with its uncertainty: Lower and
// Upper bound the central 80 %. Probability is P(it happens within the horizon).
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
	Horizon    Duration       `json:"horizon"` // how far ahead Percent looks; > 0
	Cause      CauseClass     `json:"cause,omitempty"`
	Confidence float64        `json:"confidence"` // in [0, 1]: share of the expected evidence that is fresh
	Model      string         `json:"model"`      // name and version
	At         time.Time      `json:"at"`         // of the newest evidence used, UTC
	Why        []Contribution `json:"why"`        // largest first; they sum to Percent
	// Shadow is what a learned model makes of the same resource, to be compared with
	// what comes true (docs/adr/0220). nil: none has a word on it.
	Shadow *ShadowScore `json:"shadow,omitempty"`
	// ToFailure is the nearest forecast among the host-borne ones; nil when none.
	ToFailure *Forecast `json:"to_failure,omitempty"`
	// Stale: the resource's own agent does not report, so the score says how it
	// was, not how it is. Age is since it reported last, by the leader's clock. Both
	// are the leader's, at the moment when it is asked.
	Stale bool     `json:"stale,omitempty"`
	Age   Duration `json:"age,omitempty"`
}

// ShadowScore is the probability, in percent, by a learned model alone.
type ShadowScore struct {
	Model   string  `json:"model"`
	Known   bool    `json:"known"`   // false: too little was seen yet, and Reason says for how long still
	Percent float64 `json:"percent"` // in [0, 100]
	Reason  string  `json:"reason"`  // in words, with numbers and units
	// Promoted: it has a say in the score beside it (docs/adr/0291), else none.
	Promoted bool `json:"promoted,omitempty"`
}

// NeedlessMoves is how often the scores of a group called for a move that no failure
// followed, by threshold, rising. At is empty where nobody watched.
type NeedlessMoves struct {
	Watched Duration         `json:"watched"`
	At      []ThresholdMoves `json:"at,omitempty"`
}

// ThresholdMoves are the needless moves at one threshold.
type ThresholdMoves struct {
	Percent int `json:"percent"`
	Moves   int `json:"moves"`
}

// Contribution is one signal's part of a score.
type Contribution struct {
	Signal  string     `json:"signal"`
	Percent float64    `json:"percent"` // of the score; the parts sum to it
	Cause   CauseClass `json:"cause,omitempty"`
	Reason  string     `json:"reason"` // in words, with numbers and units
}

// Observed is what the owning agent sees of a resource right now: facts, not
// inference. The leader keeps the newest in memory; none of it enters Raft.
type Observed struct {
	Resource ResourceID `json:"resource"`
	Running  string     `json:"running"` // yes, no (whole process set seen gone), unknown
	PIDs     int        `json:"pids"`
	Address  string     `json:"address,omitempty"`
	Epoch    uint64     `json:"epoch"` // highest the agent has stored for the group
	Ready    bool       `json:"ready"` // the readiness request passed just now
	ReadyWhy string     `json:"ready_why,omitempty"`
	Version  string     `json:"version,omitempty"` // of the workload, when it tells
	Data     *DataState `json:"data,omitempty"`    // of a resource that holds data
	// Commits: a commit of its agent's, on a connection that it keeps, ended on the
	// writer's disk within this look.
	Commits bool `json:"commits,omitempty"`
	// CPU is how many processors it uses, of CPUs that it may; 0 of 0: not known.
	CPU  float64 `json:"cpu,omitempty"`
	CPUs float64 `json:"cpus,omitempty"`
	// Glass says that it writes because a person broke glass for it; nil: it does not.
	Glass *BrokenGlass `json:"glass,omitempty"`
	// Config reports whether the group spec is in effect. It is nil until the agent has checked.
	Config *ConfigState `json:"config,omitempty"`
	At     time.Time    `json:"at"`
}
