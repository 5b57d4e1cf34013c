package scheduler

import (
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
)

// ClassRemedyWait is the class of a decision to wait for the effect of a remedy command.
const ClassRemedyWait = "remedy-wait"

// commandMargin is the safety margin before a predicted failure when waiting for a remedy
// command. It is added to the time needed to provision a standby and move.
const commandMargin = time.Minute

// commandFirst reports whether a remedy command, or the wait for one, comes before a standby or a move.
func (k *situation) commandFirst() bool {
	return k.source != nil && (k.awaitsCommand() || k.awaitedEffect() != nil || k.triesCommand())
}

func (k *situation) runCommand() (p proposal) {
	switch {
	case k.awaitsCommand():
		p = k.awaitOperation()
		p.class = classOperationRunning
	case k.awaitedEffect() != nil:
		p = k.awaitEffect()
		p.class = ClassRemedyWait
	default:
		p = k.command()
	}
	return p
}

func (k *situation) runsCommand() bool {
	return k.in.Status.Operation != nil && k.in.Status.Operation.Kind == forestall.Remedy
}

// awaitsCommand reports whether the group's other predictive and routine operations must wait
// for a running remedy command.
func (k *situation) awaitsCommand() bool {
	op := k.in.Status.Operation
	return k.runsCommand() && !k.failed() && (!k.atRisk() || k.treats(op.Source, op.Signal) && !k.outOfTime(op.CreatedAt))
}

// treats reports whether a remedy command for signal on resource id addresses the source's
// largest risk.
func (k *situation) treats(id forestall.ResourceID, signal string) bool {
	s := k.source.Score
	return id == k.source.ID && s != nil && len(s.Risks) > 0 && s.Risks[0].matches(signal)
}

// outOfTime reports whether the predicted failure is too close to keep waiting for a remedy
// command that started at since. The command always gets a twentieth of the remaining time, up
// to a minute.
func (k *situation) outOfTime(since time.Time) bool {
	s, took := k.source.Score, k.in.Took
	left := time.Duration(s.LowerMS)*time.Millisecond - k.in.Now.Sub(s.At)
	if s.LowerMS <= 0 { // without a forecast, a higher score means less time
		left = k.pol.Horizon.D() / 1000 * time.Duration(1000-s.Permille)
	}
	need := commandMargin + 2*took.Move
	withStandby := need + took.Provision*3/2
	if s.LongHorizon > 0 {
		withStandby, need = took.Leads(k.pol.Windows, k.in.Now)
	}
	if len(k.standby) == 0 {
		need = withStandby
	}
	return left <= need && k.in.Now.Sub(since) >= min(left/20, time.Minute)
}

// awaitedEffect returns the remedy command that has just succeeded and may still remove the
// source's risk, or nil.
func (k *situation) awaitedEffect() *forestall.RemedyAttempt {
	for i, a := range k.in.Remedies {
		settling := a.Remedy == forestall.RemedyCommand && a.Result == forestall.RemedyPending && k.in.Now.Sub(a.At) <= settleTime(k.pol)+facts.EvidenceTTL
		if settling && !k.failed() && k.atRisk() && k.treats(a.Resource, a.Signal) && !k.outOfTime(a.At) {
			return &k.in.Remedies[i]
		}
	}
	return nil
}

func (k *situation) awaitEffect() proposal {
	a := k.awaitedEffect()
	return proposal{why: fmt.Sprintf("%s; waiting until %s for the effect of %s", k.describeScore("preprovision", k.pol.PreProvision), a.At.Add(settleTime(k.pol)).Format(time.RFC3339), a.Operation)}
}

// commands returns a proposal for each remedy command that matches a current risk, the
// source's first. Standbys are included, because a replica's disk fills along with its
// primary's.
func (k *situation) commands() (all []proposal) {
	if len(k.in.Spec.Remedies) == 0 || k.source == nil || k.failed() {
		return nil
	}
	for i, m := range slices.Concat([]*Member{k.source}, k.active, k.standby) {
		atRisk := k.suspect(m, k.pol.PreProvision) || m == k.source && k.atRisk()
		if i > 0 && m == k.source || !atRisk || !k.mayRunCommandOn(m) {
			continue
		}
		for _, r := range m.Score.Risks {
			j := slices.IndexFunc(k.in.Spec.Remedies, func(c forestall.RemedySpec) bool { return r.matches(c.Signal) })
			if j >= 0 && r.Permille >= 10*k.pol.Clear && r.Cause != forestall.CauseSensor {
				why := fmt.Sprintf("%s has score %s%s; the group spec names this command as the first remedy for %s", m.ID, pct(m.Score.Permille), because(m.Score.Why), r.Series)
				all = append(all, proposal{act: true, kind: forestall.Remedy, source: m, signal: k.in.Spec.Remedies[j].Signal, why: why})
			}
		}
	}
	return all
}

// mayRunCommandOn reports whether m has a fresh score, has not failed, is in the steady phase,
// and its host is not shutting down.
func (k *situation) mayRunCommandOn(m *Member) bool {
	return k.scored(m) && m.Health != forestall.HealthFailed && m.Phase == forestall.Steady && !k.node(m).shuttingDown()
}

// command returns the first proposed remedy command that passes all guards, except possibly
// the autonomy guard.
func (k *situation) command() proposal {
	for _, p := range k.commands() {
		if veto := k.evaluate("", p).Vetoed(); veto == nil || veto.Name == guardAutonomy {
			return p
		}
	}
	return proposal{}
}

// triesCommand reports whether to try a remedy command before provisioning a standby or
// moving. A command that is only recommended, or that does not address the largest risk, does
// not delay those operations.
func (k *situation) triesCommand() bool {
	p := k.command()
	if !p.act || k.runsCommand() {
		return false
	}
	starts := k.evaluate("", p).Operation != ""
	if starts && k.treats(p.source.ID, p.signal) {
		return true
	}
	other := k.predictiveProposal()
	if k.isVM() && k.evacuating() {
		other = k.evacuate()
	}
	d := k.evaluate("", other)
	return d.Operation == "" && (starts || !k.moveDue() || !d.allowed)
}

// commandStatus explains why the first remedy command that matches a current risk is not
// running.
func (k *situation) commandStatus() string {
	all := k.commands()
	if len(all) == 0 || k.runsCommand() {
		return ""
	}
	if g := k.evaluate("", all[0]).Vetoed(); g != nil {
		return fmt.Sprintf("; the command for %s is blocked by guard %s (%s)", all[0].signal, g.Name, g.Value)
	}
	return ""
}

// commandMayHelp is the "remedy" guard for a remedy command.
func commandMayHelp(k *situation, p proposal) forestall.Guard {
	const limit = "a remedy that removes the risk"
	if g := k.notSuspended(p.signal, forestall.RemedyCommand); !g.OK {
		return g
	}
	for _, a := range slices.Backward(k.in.Remedies) {
		if a.Remedy != forestall.RemedyCommand || a.Signal != p.signal || a.Resource != p.source.ID {
			continue
		}
		if a.Result == forestall.RemedyPending {
			return guard(guardRemedy, false, "the result of "+string(a.Operation)+" is not known yet", limit, "wait")
		}
		if again := a.At.Add(k.pol.CoolDown.D()); a.Result != forestall.RemedyCured && !a.Outdated && k.in.Now.Before(again) {
			return guard(guardRemedy, false, fmt.Sprintf("the result of %s is %s%s", a.Operation, a.Result, because(a.Reason)), limit, "wait until "+again.Format(time.RFC3339)+", or change the group spec")
		}
		break
	}
	return guard(guardRemedy, true, "the command is not known to be ineffective", limit, "")
}

// requestedCommand fills in the proposal for an operator's request to run a remedy command.
func (k *situation) requestedCommand(p proposal, source *Member) proposal {
	if p.source, p.signal = source, k.in.Asked.Signal; p.signal == "" && len(k.in.Spec.Remedies) == 1 {
		p.signal = k.in.Spec.Remedies[0].Signal
	}
	for _, due := range k.commands() {
		if p.signal == "" && due.source == source {
			p.signal = due.signal
		}
	}
	return p
}

// commandValid checks an operator's request to run a remedy command.
func commandValid(k *situation, p proposal) forestall.Guard {
	const limit = "a command in the group spec, and a resource that has not failed"
	var signals []string
	for _, r := range k.in.Spec.Remedies {
		signals = append(signals, r.Signal)
	}
	switch m := p.source; {
	case signals == nil:
		return guard(guardRemedy, false, "the group spec has no remedies", limit, "add a command under remedies")
	case !slices.Contains(signals, p.signal):
		return guard(guardRemedy, false, "the group has commands for "+facts.Names(signals), limit, "specify one of these signals")
	case m == nil || m.Health == forestall.HealthFailed || m.Phase != forestall.Steady:
		return guard(guardRemedy, false, "there is no such active instance or standby, or it has failed", limit, "specify another resource")
	}
	return guard(guardRemedy, true, "the command for "+p.signal, limit, "")
}

// plannerRemedies returns the part of a spec's remedies that decisions depend on. Decisions are
// stored with their input, and a command's arguments may be secret.
func plannerRemedies(all []forestall.RemedySpec) (out []forestall.RemedySpec) {
	for _, r := range all {
		out = append(out, forestall.RemedySpec{Signal: r.Signal})
	}
	return out
}
