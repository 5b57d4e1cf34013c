// Package breakglass promotes a local standby at an operator's request while the servers are
// unreachable (docs/adr/0115). It refuses if it finds a leader or a running writer.
package breakglass

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall/agent/guardian"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/epochs"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// Timeouts of a promotion.
const (
	searchTimeout   = 3 * time.Second // for finding a leader, and for finding another writer
	activateTimeout = time.Minute     // the same as in a failover
)

// Guardian is the part of the guardian's API that a Promoter uses.
type Guardian interface {
	Leases(ctx context.Context) (map[forestall.GroupID]guardian.Held, error)
	Withhold(ctx context.Context, group forestall.GroupID, epoch uint64) (time.Duration, error)
	Break(ctx context.Context, group forestall.GroupID, b forestall.BreakGlassPromotion) error
}

// Promoter performs break-glass promotions on one node. It keeps no state of its own: the
// guardian stores each promotion.
type Promoter struct {
	Node       forestall.NodeID
	Assignment func() *assignment.Assignment
	Guardian   Guardian
	Epochs     *epochs.Cache
	Log        *slog.Logger

	// AskLeader checks an epoch with the leader. It fails if no leader is reachable.
	AskLeader lease.Ask
	// AskMember returns the result of FindWriter on a member's node.
	AskMember func(ctx context.Context, m lease.Member, group forestall.GroupID, epoch uint64) (*forestallpb.StandsResponse, error)
	// Monitor checks the status of a local resource.
	Monitor func(context.Context, assignment.Assigned) (forestall.Observed, error)
	// RunTask runs a task and waits for its result.
	RunTask func(context.Context, forestall.Task) (forestall.TaskResult, error)
}

// Promote checks that a promotion is safe as far as this node can tell, and performs it if the
// request's Do field is set. The caller must have authorized the request.
func (p *Promoter) Promote(ctx context.Context, r *forestallpb.BreakGlassRequest) (*forestallpb.BreakGlassResponse, error) {
	as, err := localResource(p.Assignment(), forestall.GroupID(r.GetGroup()), forestall.ResourceID(r.GetResource()))
	if err != nil {
		return nil, err
	}
	if strings.TrimSpace(r.GetReason()) == "" {
		return nil, fmt.Errorf("-reason is required: %w", forestall.ErrInvalid)
	}
	group := as.Resource.Group
	epoch := max(p.Epochs.ReadAll(ctx)[group], as.Resource.Epoch)
	response := &forestallpb.BreakGlassResponse{Resource: string(as.Resource.ID)}
	if err := p.checkNoOtherWriter(ctx, as, epoch, response); err != nil || !r.GetDo() {
		return response, err
	}
	b := forestall.BreakGlassPromotion{ID: rand.Text(), Resource: as.Resource.ID, Epoch: epoch + 1, By: r.GetBy(), Reason: r.GetReason(), At: time.Now().UTC()}
	if earlier := p.Epochs.BreakGlass(ctx, group, as.Resource.ID); earlier != nil {
		b = *earlier // repeat the same promotion, for example after a reboot
	}
	if err := p.endPeerGrants(ctx, group, epoch); err != nil {
		return nil, err
	}
	if err := p.Guardian.Break(ctx, group, b); err != nil {
		return nil, err
	}
	p.Epochs.RefreshBreakGlass(ctx)
	p.Log.Warn("break-glass promotion: promoting a writer without a server", "group", group, "resource", b.Resource, "epoch", b.Epoch, "reason", b.String())
	res, err := p.activate(ctx, as, b)
	if err != nil {
		return nil, err
	}
	response.Address, response.Message = res.Address, res.Message
	return response, nil
}

// localResource returns this node's resource of a single-writer group. resource may be empty
// if the node has only one.
func localResource(a *assignment.Assignment, group forestall.GroupID, resource forestall.ResourceID) (assignment.Assigned, error) {
	own := slices.DeleteFunc(slices.Clone(a.Resources), func(as assignment.Assigned) bool {
		return !as.Own || as.Resource.Group != group || resource != "" && as.Resource.ID != resource
	})
	switch {
	case len(own) == 0:
		return assignment.Assigned{}, fmt.Errorf("this node's last assignment has no such resource of group %q: %w", group, forestall.ErrUnknown)
	case len(own) > 1:
		return assignment.Assigned{}, fmt.Errorf("this node has %d resources of group %s: name one with -resource: %w", len(own), group, forestall.ErrInvalid)
	case own[0].Spec.WriterPolicy != forestall.Single:
		return assignment.Assigned{}, fmt.Errorf("group %s has writer_policy multi and needs no promotion: %w", group, forestall.ErrRefused)
	}
	return own[0], nil
}

// checkNoOtherWriter queries the servers, the group's other nodes and the resource itself. It
// returns an error if it finds a leader or a running writer. It adds the verified facts and
// the unverified assumptions to response.
func (p *Promoter) checkNoOtherWriter(ctx context.Context, as assignment.Assigned, epoch uint64, response *forestallpb.BreakGlassResponse) error {
	group := as.Resource.Group
	known := func(format string, args ...any) {
		response.Known = append(response.Known, fmt.Sprintf(format, args...))
	}
	unproven := func(format string, args ...any) {
		response.Unproven = append(response.Unproven, fmt.Sprintf(format, args...))
	}
	if p.reachesLeader(ctx, group, epoch, searchTimeout) {
		return fmt.Errorf("the servers are reachable and have a leader: use forestall group failover %s: %w", group, forestall.ErrRefused)
	}
	known("this node cannot reach a server that has a leader")
	unproven("the servers are really down; if this node is only partitioned from them, they may keep the primary or promote another standby")
	members := p.Assignment().Members[group]
	ctx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	found, errs := make([]*forestallpb.StandsResponse, len(members)), make([]error, len(members))
	var wg sync.WaitGroup
	for i, m := range members {
		wg.Go(func() { found[i], errs[i] = p.AskMember(ctx, m, group, epoch) })
	}
	wg.Wait()
	for i, m := range members {
		switch {
		case found[i].GetLeft().AsDuration() > 0:
			return fmt.Errorf("the primary of %s is still running on %s: %w", group, m.Node, forestall.ErrRefused)
		case found[i].GetLeaderReachable():
			return fmt.Errorf("%s reaches a leader, which may promote another standby: use forestall group failover %s from there: %w", m.Node, group, forestall.ErrRefused)
		case errs[i] != nil:
			unproven("%s is down or has no primary of %s; its agent is not responding", m.Node, group)
		case m.Node != p.Node:
			known("%s is reachable and has no primary", m.Node)
		}
	}
	seen, err := p.Monitor(ctx, as)
	switch {
	case err != nil:
		return fmt.Errorf("cannot check the status of %s: %w", as.Resource.ID, err)
	case seen.Data != nil:
		known("%s has data up to %s", as.Resource.ID, seen.Data.Received)
	}
	unproven("%s has all acknowledged writes, and no other standby is further ahead", as.Resource.ID)
	return nil
}

// reachesLeader reports whether the leader that manages group responds in time. For a cross-site
// group, that is the leader of the federation log.
func (p *Promoter) reachesLeader(ctx context.Context, group forestall.GroupID, epoch uint64, within time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	_, err := p.AskLeader(ctx, group, epoch)
	return err == nil
}

// FindWriter reports whether this node has a writer of group or reaches a leader. Either rules
// out a promotion elsewhere. A writer of any epoch counts, because a node without servers
// misses a failover.
func (p *Promoter) FindWriter(ctx context.Context, group forestall.GroupID, epoch uint64) (*forestallpb.StandsResponse, error) {
	held, err := p.Guardian.Leases(ctx)
	if left := held[group].Left; err != nil || left > 0 {
		return &forestallpb.StandsResponse{Left: durationpb.New(left)}, err
	}
	return &forestallpb.StandsResponse{LeaderReachable: p.reachesLeader(ctx, group, epoch, searchTimeout/2)}, nil
}

// endPeerGrants stops granting leases to the former primary, and waits until the last grant
// has expired.
func (p *Promoter) endPeerGrants(ctx context.Context, group forestall.GroupID, epoch uint64) error {
	left, err := p.Guardian.Withhold(ctx, group, epoch)
	if err != nil || left == 0 {
		return err
	}
	select {
	case <-time.After(left):
		return nil
	case <-ctx.Done():
		return fmt.Errorf("this node's lease grant to the former primary is valid for another %s: %w", left.Round(time.Millisecond), ctx.Err())
	}
}

// activate clears the resource's synchronous standby set, if it has one, and makes it the
// writer.
func (p *Promoter) activate(ctx context.Context, as assignment.Assigned, b forestall.BreakGlassPromotion) (forestall.TaskResult, error) {
	spec, err := json.Marshal(as.Spec)
	if err != nil {
		return forestall.TaskResult{}, err
	}
	t := forestall.Task{
		Node: p.Node, Group: as.Resource.Group, Resource: b.Resource, Epoch: b.Epoch, Spec: spec, Tier: as.Resource.Tier,
		Role: forestall.RoleWriter, Sync: &forestall.SyncSet{}, Glass: b.ID, Timeout: forestall.Duration(activateTimeout),
		UnseenRestarts: 32, // a margin, because no server can report what this node has missed
	}
	verbs := []forestall.TaskVerb{forestall.VerbBreakGlass}
	if as.Spec.Capabilities().Synchronous { // the other standbys may be lost permanently
		verbs = []forestall.TaskVerb{forestall.VerbSynchronize, forestall.VerbBreakGlass}
	}
	var res forestall.TaskResult
	for _, t.Verb = range verbs {
		t.ID = forestall.TaskID(fmt.Sprintf("glass.%s.%s", t.Verb, rand.Text()))
		if res, err = p.RunTask(ctx, t); err != nil {
			return res, err
		}
		if !res.OK {
			return res, fmt.Errorf("%s of %s: %s: %w: run the same command again", t.Verb, b.Resource, res.Message, forestall.ErrUnavailable)
		}
	}
	return res, nil
}
