// Package scheduler decides: Assess turns fresh evidence into health, Plan turns
// (state, view, now) into one decision per group. Both are pure; waiting is a
// decision with a reason. It computes in integers, so that every server and
// every re-run on a stored snapshot says the same, byte for byte.
package scheduler

import (
	"time"

	"github.com/forestall/forestall"
)

// View is what the leader sees and does not replicate. The zero value of a
// missing entry means "nothing known", never "well".
type View struct {
	// Scores by resource: permille of the newest score, and those of the last
	// seconds, newest first, for k of m.
	Scores map[forestall.ResourceID]Score
	// Seen by resource: what its owner and the probes of all vantage points say.
	Seen map[forestall.ResourceID]Seen
	// Nodes by id: liveness hints and free capacity.
	Nodes map[forestall.NodeID]NodeSeen
	// Activation is the typical time, by tier, from claim to serving, measured
	// here so far; zero when unknown.
	Activation map[forestall.Tier]time.Duration
	// Since is when this leader began to collect. A resource that it never heard
	// of is silent only from Since on; zero: not known, then such silence says
	// nothing (a new leader must not take its own ignorance for a storm).
	Since time.Time
}

// Score is a FailureScore in integers.
type Score struct {
	Permille  int                  `json:"permille"` // 0 to 1000
	Recent    []int                `json:"recent"`   // permille, one a second, newest first, at most 32
	Cause     forestall.CauseClass `json:"cause"`
	Model     string               `json:"model"`
	Signals   int                  `json:"signals"`   // that contribute
	Hard      bool                 `json:"hard"`      // a hard fault is among them
	At        time.Time            `json:"at"`        // of the newest evidence
	LowerMS   int64                `json:"lower_ms"`  // forecast's lower bound until failure; 0 = none
	MedianMS  int64                `json:"median_ms"` // 0 = none
	Why       string               `json:"why"`       // largest contributions in words
	Confident int                  `json:"confident"` // permille
	Inputs    Inputs               `json:"inputs,omitzero"`
}

// Inputs are what a score was made of. No decision depends on them: they are kept with
// each, so that models can be judged by what came of it, and learn (docs/adr/0221).
type Inputs struct {
	Signals map[string]int `json:"signals,omitempty"` // fresh evidence that speaks for a failure, permille; at most MaxInputs
	// Shadow is the learned model's score, permille, of Unusual: thousandths in the
	// order of detect.Signals. Model is empty where it has none.
	Model   string `json:"model,omitempty"`
	Shadow  int    `json:"shadow,omitempty"`
	Unusual []int  `json:"unusual,omitempty"`
	// Others is what further learned models made of the same, permille, by version.
	Others map[string]int `json:"others,omitempty"`
	// Without is what the score would be without a learned model that has a say,
	// permille; 0: the same.
	Without int `json:"without,omitempty"`
}

// MaxInputs bounds Inputs.Signals: the strongest are kept.
const MaxInputs = 32

// Seen is what is known of a resource apart from its score.
type Seen struct {
	// Running and Ready are its own agent's word, not older than its TTL; from
	// then on unknown and false, although probes still keep At fresh.
	Running string    `json:"running"` // yes, no, unknown
	Ready   bool      `json:"ready"`
	ReadyAt time.Time `json:"ready_at"` // when Ready was last seen true
	Why     string    `json:"why,omitempty"`
	// FailingFrom and PassingFrom are the vantage points whose probes fail or
	// pass now, sorted.
	FailingFrom  []forestall.NodeID `json:"failing_from,omitempty"`
	PassingFrom  []forestall.NodeID `json:"passing_from,omitempty"`
	FailingSince time.Time          `json:"failing_since,omitzero"`
	// Confirmed lists the other observers that confirm the failing probes: the leader,
	// and clients that connect through a router.
	Confirmed []forestall.NodeID `json:"confirmed,omitempty"`
	// Silent is true if the resource's agent has not reported for the failure grace period.
	Silent bool `json:"silent,omitempty"`
	// Unreachable is true if clients cannot connect to the resource.
	Unreachable bool `json:"unreachable,omitempty"`
	// Isolated is true if the resource works on its own host, but no other node has reached
	// it or replicated from it for the failure grace period.
	Isolated bool `json:"isolated,omitempty"`
	// Commits: it commits for its own agent in time, whoever else does not get in.
	Commits bool `json:"commits,omitempty"`
	// ReadOnly: it runs, and takes no writes by its own agent's word.
	ReadOnly bool `json:"read_only,omitempty"`
	// Probed counts the verdicts of probes since it was first ready, as far as
	// this leader saw them; Passed, those that passed.
	Probed int `json:"probed,omitempty"`
	Passed int `json:"passed,omitempty"`
	// Avoided is how much of its weight a router keeps from it, because it is new or does
	// worse than others (docs/adr/0200), permille; of several routers the one that keeps most.
	Avoided int `json:"avoided,omitempty"`
	// Glass says who made it the writer without any server, and why; empty: nobody.
	Glass string    `json:"glass,omitempty"`
	At    time.Time `json:"at"` // newest of all this; zero: nothing known
}

// NodeSeen is what is known of a node.
type NodeSeen struct {
	Alive     bool      `json:"alive"`     // gossip's hint
	Connected bool      `json:"connected"` // its evidence stream reaches the leader
	Since     time.Time `json:"since,omitzero"`
}
