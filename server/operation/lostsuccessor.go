package operation

import (
	"fmt"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

// stepFenceLost fences a destination whose agent was lost during the promotion. The promotion may
// have succeeded (docs/adr/0300).
const stepFenceLost = forestall.VerbFence + "-lost"

// abandonPromotion begins to fence the destination.
func (r run) abandonPromotion(failure string) Step {
	step := forestall.VerbFence
	if r.agentSilent(r.dst) || !r.reachable(r.dst) {
		step = stepFenceLost
	}
	return do(r.transition(r.dst.ID, fsm.TriggerAbort, "activation failed: %s", failure), r.newStepFor(step, r.dst, "activation of %s failed: %s", r.dst.ID, failure))
}

// fenceSuccessor fences m, whose promotion did not finish. If it may have the only copy of some
// writes, it is promoted again when its agent returns, and is replaced only with consent.
func (r run) fenceSuccessor(m forestall.Resource) Step {
	onlyCopy := r.mayHaveOwnWrites(m)
	volatile := r.spec.Capabilities().Volatile // fencing discards its data
	if onlyCopy && !volatile && !r.acceptsLoss() && !r.reachable(m) {
		return wait("%s was lost during its promotion and may have acknowledged writes; bring %s back or, %s", m.ID, m.Node, r.forceHint())
	}
	return r.awaitFenceProof(m, func(quarantine fsm.Transition) Step {
		choose := r.newStep("choose", "%s: %s", m.ID, quarantine.Reason)
		switch {
		case !onlyCopy:
			return do(quarantine, choose)
		case volatile || !r.reachable(m):
			choose.Message += "; any writes that it acknowledged are lost"
			choose.Escalate = r.op.Kind == forestall.Switchover || r.op.Kind == forestall.Failback
			return do(quarantine, choose)
		case m.ID == r.src.ID:
			return do(append([]fsm.Command{quarantine}, r.fallBack()...)...)
		}
		return do(append([]fsm.Command{quarantine}, r.lastResort(fsm.ProofGone, fmt.Sprintf("the agent on %s has returned", m.Node))...)...)
	})
}

// mayHaveOwnWrites reports whether m was lost at a time when it could acknowledge writes that the
// next candidate would lack.
func (r run) mayHaveOwnWrites(m forestall.Resource) bool {
	if !strings.HasPrefix(r.op.Step, string(stepFenceLost)) || r.src.ID == "" || r.neverLeased(m) {
		return false
	}
	move := facts.Move{Source: r.src.ID, Destination: m.ID}
	if fsm.MustKeepCommits(r.g, r.op) { // the next candidate is compared with the former primary's standbys
		move.Source = ""
	}
	return facts.MayCommitAlone(new(r.spec.Capabilities()), move, r.members())
}

// acceptsLoss reports whether an operator or the spec allows the operation to lose the writes that
// only a lost primary has.
func (r run) acceptsLoss() bool {
	return fsm.AcceptsLoss(r.op) || r.acceptedLoss() == facts.LossRecent && facts.LeastLoss(new(r.spec.Capabilities())) == facts.LossRecent
}
