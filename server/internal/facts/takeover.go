package facts

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// Finding is the result of one check, and the evidence for it.
type Finding struct {
	OK  bool
	Why string
}

// Takeover is whether a destination can take over now. What it would lose is a separate fact; see LossOf.
type Takeover struct {
	// Eligible holds for a standby that may be promoted. No operator can override it.
	Eligible Finding
	// Ready holds if it is eligible, and current evidence shows that it would work.
	Ready Finding
	// Host holds if its host can run it as the active instance.
	Host Finding
}

// OK reports whether the destination can take over.
func (t Takeover) OK() bool { return t.Ready.OK && t.Host.OK }

// Destination describes a resource that is to replace Source.
type Destination struct {
	Copy
	Seen *Observation // the evidence for Copy; nil if there is none
	Host Host
	Spec *forestall.GroupSpec
	Can  *forestall.Capabilities
	// Kind is the kind of the operation. Operation is its ID, or that of the operation which it would
	// end; a claim by that operation is no obstacle.
	Kind      forestall.OperationKind
	Operation forestall.OperationID
	Source    Copy
	Now       time.Time
}

// Host is the node of a Destination.
type Host struct {
	Alive, Connected, ShuttingDown bool
	Used, Slots                    int
}

// TakeoverBy returns whether d can take over now.
func TakeoverBy(d Destination) Takeover {
	t := Takeover{Eligible: Eligibility(d.Resource, d.Operation), Host: hostFinding(d)}
	if t.Ready = t.Eligible; t.Ready.OK {
		t.Ready = readiness(d)
	}
	return t
}

// Eligibility is Takeover.Eligible, which depends only on replicated state.
func Eligibility(r *forestall.Resource, op forestall.OperationID) Finding {
	id := string(r.ID)
	switch {
	case r.Standby.NoPromotion:
		return Finding{Why: "the standby rule of " + id + " excludes it from promotion"}
	case r.Claim != "" && r.Claim != op:
		return Finding{Why: id + " is in use by operation " + string(r.Claim)}
	case r.Health == forestall.HealthFailed:
		return Finding{Why: strings.TrimSuffix(id+" has failed: "+r.Reason, ": ")}
	}
	return Finding{OK: r.Role == forestall.RoleStandby && r.Phase == forestall.Steady, Why: id + " is " + string(r.State())}
}

func readiness(d Destination) Finding {
	id, failover := string(d.ID), d.Kind == forestall.Failover
	switch {
	case !d.Observed, d.Health == forestall.Unknown:
		return Finding{Why: "no recent report about " + id}
	case d.Process == Exited && d.mustRun():
		return Finding{Why: id + " is not running"}
	case failover && d.untested():
		return Finding{Why: id + " has not passed a probe yet"}
	case failover && d.Seen.JustRecovered && d.Source.Runs(): // after a shared fault, the source is about to recover too
		return Finding{Why: "probes of " + id + " have only just stopped failing"}
	case d.Seen.Fault != "" && d.Source.Runs():
		return Finding{Why: id + " would reject writes: " + d.Seen.FaultWhy}
	case d.Source.Losing && d.Seen.Service.Lost >= Noticeable:
		return Finding{Why: id + " " + d.Seen.Service.Describe()}
	case d.fails() && slices.ContainsFunc(d.Seen.FailingFrom, d.credits):
		return Finding{Why: "probes of " + id + " fail from " + Names(d.Seen.FailingFrom)}
	case !failover && len(d.Seen.BlockedFrom) > 0 && !d.Seen.ReachedFromOthers(d.Node): // after a failure, serving its own host's clients is better than nothing
		return Finding{Why: Names(d.Seen.BlockedFrom) + " cannot connect to " + id}
	case failover && d.Spec.WriterPolicy != forestall.Multi && d.Runs():
		// A standby cannot be ready without its primary. Had it stopped replicating earlier, it would
		// have been marked unready.
		return Finding{OK: true, Why: id + " is running; the failover checks its data before the promotion"}
	case !d.Ready || !Recent(d.LastReady, d.Now):
		return Finding{Why: id + " is not ready: " + cmp.Or(d.Seen.Why, "no recent readiness check")}
	}
	return Finding{OK: true, Why: id + " was ready " + max(0, d.Now.Sub(d.LastReady)).Round(100*time.Millisecond).String() + " ago"}
}

// fails reports whether the destination's failing probes make it no better than the source. A standby
// that is only slow is better than a source that has failed. One that no other node reaches is no better
// than an isolated source.
func (d Destination) fails() bool {
	if d.Source.Reach == Isolated && slices.Equal(slices.Concat(d.Seen.PassingFrom, d.Seen.UndecidedOn), []forestall.NodeID{d.Node}) {
		return true
	}
	return d.Failing() && (d.Reach != Overloaded || d.Kind != forestall.Failover)
}

// mustRun reports whether the standby is unusable without running processes. That includes a warm
// process, which is frozen rather than stopped.
func (d Destination) mustRun() bool {
	return d.Tier == forestall.Hot || !d.Ready || d.Tier == forestall.Warm && !d.Can.FixedMembers && d.Spec.Kind != forestall.VM
}

// untested reports whether a new standby of a service has passed no probe yet, while the source runs
// but has failed. The same fault may affect both.
func (d Destination) untested() bool {
	passes := d.Reach == Reachable || d.Reach == PartlyReachable
	return d.Source.Runs() && !d.Can.HoldsData && d.Tier == forestall.Hot && !passes && d.Now.Sub(d.PhaseSince) < EvidenceTTL
}

// credits reports whether a probe that fails on n counts against the destination. A failover ignores
// the source's node, whose network may be the problem.
func (d Destination) credits(n forestall.NodeID) bool {
	return d.Kind != forestall.Failover || d.Source.Resource == nil || n != d.Source.Node || n == d.Node
}

func hostFinding(d Destination) Finding {
	switch h, node := d.Host, string(d.Node); {
	case d.Kind != forestall.Drill && d.Observed && d.Seen.Unattended:
		return Finding{OK: true, Why: string(d.ID) + " works without the agent on " + node}
	case h.ShuttingDown:
		return Finding{Why: node + " is shutting down"}
	case !h.Alive, !h.Connected:
		return Finding{Why: "the agent on " + node + " is not connected"}
	default: // an overcommitted host is better than no instance
		return Finding{OK: h.Used <= h.Slots || d.Kind == forestall.Failover, Why: fmt.Sprintf("%s is connected and uses %d of %d slots", node, h.Used, h.Slots)}
	}
}

// Names joins names with commas.
func Names[T ~string](all []T) string {
	out := make([]string, len(all))
	for i, n := range all {
		out[i] = string(n)
	}
	return strings.Join(out, ", ")
}
