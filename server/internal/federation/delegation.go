package federation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/federation/relay"
	"github.com/forestall/forestall/server/internal/federation/sites"
)

// An isolated datacenter takes over ("assumes") the cross-site groups that are delegated to
// it, and returns them when the federation log is reachable again (docs/adr/0311).

const (
	// assumeAfter is how long the link to the federation leader must be down before this
	// datacenter takes over its delegated groups. It is longer than an election in the
	// federation log.
	assumeAfter = 5 * time.Second
	// returnAfter is how long the link to the federation leader must work again before a group
	// is returned. returnBusyAfter applies to a group with a running operation, which may need
	// another datacenter to finish.
	returnAfter, returnBusyAfter = 10 * time.Second, 30 * time.Second
)

// continuity is a server process's evidence that its datacenter has not been powered off as a whole,
// which is the only case in which a single-writer group's delegation is revoked.
type continuity struct {
	// current is true once this process has had an up-to-date copy of the federation log.
	current atomic.Bool
	// renewed records, for each group, the Delegation.Index under which a running writer has
	// renewed its lease on this server.
	renewed sync.Map
}

// StillDelegated reports whether d is known not to have been revoked.
func (p *Participant) StillDelegated(d fsm.Delegation) bool {
	if index, _ := p.continuity.renewed.Load(d.Group); index == d.Index {
		return true
	}
	current := p.continuity.current.Load() // before the copy is read
	known, ok := p.State().Delegated(d.Group)
	return current && ok && known.Index == d.Index
}

// confirmCopy checks that this server's copy of the federation log is up to date as soon as a
// group is delegated to this datacenter, and then sets continuity.current.
func (p *Participant) confirmCopy(ctx context.Context) {
	defer p.continuity.current.Store(false)
	for backoff.Sleep(ctx, 500*time.Millisecond) {
		if len(p.delegations(p.State())) > 0 && p.catchUp(ctx) == nil {
			p.continuity.current.Store(true)
			<-ctx.Done()
		}
	}
}

// delegations returns the delegations in log that name this datacenter.
func (p *Participant) delegations(log fsm.State) []fsm.Delegation {
	return slices.DeleteFunc(log.Delegations(), func(d fsm.Delegation) bool { return d.Datacenter != p.name() })
}

// assumed reports whether this datacenter manages a cross-site group in its own log.
func (p *Participant) assumed(id forestall.GroupID) bool {
	_, ok := p.local.Raft.State().Assumed(id)
	return ok
}

// reconcileDelegations assumes or returns delegated groups, depending on the relay. It runs on
// the local leader, whose leadership started at began.
func (p *Participant) reconcileDelegations(ctx context.Context, began time.Time) error {
	switch since, last := p.relay.Contact(); {
	case time.Since(last) <= relay.Timeout:
		return errors.Join(p.returnGroups(ctx, time.Since(since)), p.endDelegations(ctx))
	case time.Since(last) > assumeAfter && time.Since(began) > assumeAfter:
		return p.assumeGroups(ctx)
	}
	return nil
}

func (p *Participant) assumeGroups(ctx context.Context) error {
	if !p.continuity.current.Load() {
		return nil
	}
	local, log := p.local.Raft.State(), p.State()
	var requests []fsm.Request
	for _, d := range p.delegations(log) {
		if d.Recalled || !local.Shares(d.Group) || p.mayHaveAssumed(local, log, d) {
			continue
		}
		c := sites.Assumption(local, log, d, p.unqualified)
		if _, err := sites.Try(local, c); errors.Join(err, local.MayWrite(c)) == nil {
			requests = append(requests, fsm.Request{Actor: fsm.ActorLeader, Commands: []fsm.Command{c}})
		}
	}
	// Ignore the cancellation of ctx: the first commit restarts the leadership, which cancels
	// it.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), linkTimeout)
	defer cancel()
	return errors.Join(p.local.Raft.ProposeAll(ctx, requests)...)
}

// mayHaveAssumed reports whether this datacenter may have promoted a standby under d, in a part of
// its log that a restore has lost. The federation log's writer would then lack acknowledged writes.
func (p *Participant) mayHaveAssumed(local, log fsm.State, d fsm.Delegation) bool {
	state := log.StateOf(d)
	awaited := func(r forestall.Resource) bool {
		n, known := local.Node(r.Node)
		missingAfterRestore := !known && !local.Cluster().Known.IsZero()
		return n.Recovery == forestall.NodeAwaited || missingAfterRestore
	}
	promoted := p.reports.epoch(d.Group) > state.Group.Epoch
	return state.Group.Spec.Leased() && (promoted || slices.ContainsFunc(state.Resources, awaited))
}

// returnGroups gives the assumed groups back, after the relay has worked for the given time.
func (p *Participant) returnGroups(ctx context.Context, connected time.Duration) error {
	var returns errgroup.Group
	returns.SetLimit(32)
	for _, d := range p.local.Raft.State().Delegations() {
		returns.Go(func() error { return p.returnGroup(ctx, d, connected) })
	}
	return returns.Wait()
}

// returnGroup keeps managing the group until the federation log has its latest state, so that a
// WAN failure during the return interrupts nothing.
func (p *Participant) returnGroup(ctx context.Context, d fsm.Delegation, connected time.Duration) error {
	revoked := func() bool { known, _ := p.State().Delegated(d.Group); return known.Index != d.Index }
	state, forget := p.local.Raft.State().StateOf(d), fsm.ForgetAssumed{Group: d.Group}
	busy := state.Group.Operation != ""
	linkStable := connected >= returnAfter && (!busy || connected >= returnBusyAfter)
	switch {
	case revoked():
		if err := p.catchUp(ctx); err != nil || !revoked() { // the copy may have been outdated
			return err
		}
		forget.Synced = p.State().Index()
	case !linkStable, state.Group.Recovery != nil:
		return nil
	default:
		res, err := p.propose(ctx, fsm.Request{Actor: fsm.ActorLeader, Commands: []fsm.Command{fsm.ReturnGroup{State: sites.Rename(p.qualified).GroupState(state)}}})
		if res.Err != nil {
			p.local.Log.Warn("the federation log has not taken a group back; retrying", "group", d.Group, "err", res.Err)
			backoff.Sleep(ctx, time.Second)
		}
		if err := errors.Join(err, res.Err); err != nil {
			return err
		}
		forget.Returned, forget.Synced = state.Revision, res.Index
	}
	defer p.relay.Reopen() // the last assignments lacked the group
	return p.local.Raft.Commit(ctx, fsm.ActorLeader, forget)
}

// endDelegations gives up the recalled delegations of the groups that are not assumed.
func (p *Participant) endDelegations(ctx context.Context) error {
	local, log := p.local.Raft.State(), p.State()
	recalled := slices.DeleteFunc(p.delegations(log), func(d fsm.Delegation) bool {
		g, _ := log.Group(d.Group)
		op, _ := log.Operation(g.Operation)
		if !d.Recalled || p.assumed(d.Group) {
			return true
		}
		// Keep the delegation if ending it could lose writes without an operator's consent.
		return p.mayHaveAssumed(local, log, d) && !fsm.AcceptsLoss(op)
	})
	if len(recalled) == 0 {
		return nil
	}
	// Record the index of the recall. After this commit, an older copy of the federation log can
	// no longer be used to take over a group.
	err := p.changeLocal(ctx, fsm.ActorLeader, "", func(r *fsm.Federation) error { r.Synced = max(r.Synced, log.Index()); return nil })
	if err != nil {
		return err
	}
	local = p.local.Raft.State()
	var commands []fsm.Command
	for _, d := range recalled {
		if _, assumed := local.Assumed(d.Group); !assumed {
			commands = append(commands, fsm.EndDelegation{Group: d.Group, Index: d.Index, Revision: local.Index()})
		}
	}
	for batch := range slices.Chunk(commands, 256) {
		if err := p.commit(ctx, fsm.ActorLeader, batch...); err != nil {
			return err
		}
	}
	return nil
}

// delegationProblems describes the cross-site groups that the federation log cannot manage now.
func (p *Participant) delegationProblems(local, log fsm.State) (all []string) {
	for _, d := range p.delegations(log) {
		if _, assumed := local.Assumed(d.Group); !assumed && d.Recalled && p.mayHaveAssumed(local, log, d) {
			all = append(all, fmt.Sprintf("%[1]s may have failed over while %[2]s was isolated, and the restored state has no record of it; start or waive the group's nodes, or choose the primary: forestall group failover %[1]s --to RESOURCE --accept-data-loss", d.Group, p.name()))
		}
	}
	if assumed := local.Delegations(); len(assumed) > 0 {
		all = append(all, fmt.Sprintf("%s manages %d of the cross-site groups, such as %s, until the federation has been reachable for %s", p.name(), len(assumed), assumed[0].Group, returnAfter))
	}
	return all
}

// NoteRenewal records that a running writer has renewed its lease under d.
func (p *Participant) NoteRenewal(d fsm.Delegation) { p.continuity.renewed.Store(d.Group, d.Index) }
