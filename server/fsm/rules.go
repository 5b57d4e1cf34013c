package fsm

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall"
)

// Rules are what Apply goes by, and what may be in the log. They are agreed state: a
// release that changes either raises Newest, keeps what was before for older Rules,
// and the leader raises those of the cluster once all its servers know them
// (docs/adr/0176). Until then the last release can be put back.
type Rules uint32

const (
	// EpochAgain: a new writer that is to begin once more, and one that is made the
	// writer as it runs, get the next epoch without another proof (docs/adr/0140).
	EpochAgain Rules = 2

	// Recovery: an older state can be taken up, by a file in the log (docs/adr/0150).
	Recovery Rules = 3

	// Followers: it is noted which standbys have followed the present writer
	// (docs/adr/0260).
	Followers Rules = 4

	// Outcomes: decisions bear what became of them (docs/adr/0221).
	Outcomes Rules = 4

	// ProbeOptions: the probes of a group have options and expectations (docs/adr/0240).
	ProbeOptions Rules = 4

	// Balance: a group may say how its routers share out work (docs/adr/0200,
	// docs/adr/0266), and for how long they wait for answers.
	Balance Rules = 4

	// Rollouts: a group may name the release that it runs, and another may be rolled
	// out (docs/adr/0230).
	Rollouts Rules = 4

	// People: a token may admit a person (docs/adr/0262).
	People Rules = 4

	// Models: how models did is agreed, and one may be promoted (docs/adr/0290).
	Models Rules = 4

	// Availability enables manual failover in any state, rolling restarts, API tokens
	// and the spec fields that were added with them.
	Availability Rules = 5

	// Newest is the highest cluster feature version that this release supports.
	Newest = Availability
)

// known refuses those of a later release.
func (r Rules) known() error {
	if r > Newest {
		return fmt.Errorf("%w: the cluster goes by rules %d, this server knows them up to %d", ErrTooNew, r, Newest)
	}
	return nil
}

// since are the rules that a command, or a field of it, came with; 0: it was there
// from the first on.
func since(c Command) Rules {
	switch c := c.(type) {
	case StageSnapshot, RestoreSnapshot, NoteHoldings, WaiveNode, AcceptGroup:
		return Recovery
	case NoteFollower:
		return Followers
	case PutModel, RecordAlarm:
		return Models
	case RecordDecision:
		if c.Decision.Outcome != nil {
			return Outcomes
		}
		if c.Decision.BaselineNode != "" {
			return Rollouts
		}
	case StartOperation:
		if c.Operation.Manual != nil {
			return Availability
		}
		if c.Operation.Rollout != nil {
			return Rollouts
		}
	case PutToken:
		if slices.Contains(forestall.Accesses, c.Token.Role) {
			return People
		}
	case PutGroup:
		if usesServiceOptions(c.Spec) {
			return Availability
		}
		if c.Spec.UsesExtendedAdoption() {
			return Availability
		}
		if p := c.Spec.Policy; p.Ramp.MaxLatency != 0 || p.Canary.WarmUp != 0 {
			return Rollouts
		}
		if c.Spec.Process != nil && c.Spec.Process.Artifact != "" {
			return Rollouts
		}
		if l := c.Spec.Listen; l != nil && (l.Balance != "" || l.AnswerWithin != 0 || l.Prefer != "" || l.HedgeAfter != 0 || l.StartRate != 0) {
			return Balance
		}
		if slices.ContainsFunc(c.Spec.Probes, func(p forestall.ProbeSpec) bool { return len(p.Options)+len(p.Expect) > 0 }) {
			return ProbeOptions
		}
	}
	return 0
}

// MayWrite refuses commands that would stop the servers of the release before, were
// they in the log. Whoever proposes such a command asks first.
func (s State) MayWrite(commands ...Command) error {
	for _, c := range commands {
		if need := since(c); !s.Has(need) {
			return fmt.Errorf("%w: it takes rules %d, and the cluster goes by %d: they rise a day after the last server was upgraded", forestall.ErrRefused, need, max(s.cluster.Rules, 1))
		}
	}
	return nil
}

// Has reports whether Apply goes by r already.
func (s State) Has(r Rules) bool { return s.cluster.Rules >= r }

// usesServiceOptions reports whether spec sets a process, router or Redis field
// that was added with Availability.
func usesServiceOptions(spec forestall.GroupSpec) bool {
	p, l, r := spec.Process, spec.Listen, spec.Redis
	return p != nil && (p.OSUser != "" || p.LogMaxSize != 0) || l != nil && len(l.TrustedProxies) > 0 || r != nil && len(r.Users) > 0
}
