package agent

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/net/tlsx"
)

// Bounds of breaking glass.
const (
	askServers  = 3 * time.Second // for a server that has a leader, or another writer
	activateFor = time.Minute     // as a server gives it for a failover
)

// BreakGlass promotes a local resource at an operator's request while the servers are
// unreachable (docs/adr/0115). It refuses if it finds a leader or a running writer,
// and returns the assumptions that it could not verify.
func (p *peers) BreakGlass(ctx context.Context, r *forestallpb.BreakGlassRequest) (*forestallpb.BreakGlassResponse, error) {
	node, key, err := p.caller(ctx)
	if err != nil {
		return nil, err
	}
	if node != p.a.cfg.Node || key != tlsx.KeyID(p.a.keeper.Certificate().Leaf) {
		return nil, convert.Status(fmt.Errorf("break-glass must be run on the standby's own node: %w", forestall.ErrPermissionDenied)).Err()
	}
	answer, err := p.breakGlass(ctx, r)
	if err != nil {
		return nil, convert.Status(err).Err()
	}
	return answer, nil
}

func (p *peers) breakGlass(ctx context.Context, r *forestallpb.BreakGlassRequest) (*forestallpb.BreakGlassResponse, error) {
	as, err := here(p.a.assignments.Current(), forestall.GroupID(r.GetGroup()), forestall.ResourceID(r.GetResource()))
	if err != nil {
		return nil, err
	}
	if strings.TrimSpace(r.GetReason()) == "" {
		return nil, fmt.Errorf("-reason is required: %w", forestall.ErrInvalid)
	}
	group := as.Resource.Group
	epoch := max(p.a.epochs.ReadAll(ctx)[group], as.Resource.Epoch)
	answer := &forestallpb.BreakGlassResponse{Resource: string(as.Resource.ID)}
	if err := p.around(ctx, as, epoch, answer); err != nil || !r.GetDo() {
		return answer, err
	}
	b := forestall.BreakGlassPromotion{ID: rand.Text(), Resource: as.Resource.ID, Epoch: epoch + 1, By: r.GetBy(), Reason: r.GetReason(), At: time.Now().UTC()}
	if before := p.a.epochs.BreakGlass(ctx, group, as.Resource.ID); before != nil {
		b = *before // once more, as after the host was started again
	}
	if err := p.letGo(ctx, group, epoch); err != nil {
		return nil, err
	}
	if err := p.guard.Break(ctx, group, b); err != nil {
		return nil, err
	}
	p.a.epochs.RefreshBreakGlass(ctx)
	p.a.log.Warn("break-glass promotion: promoting a writer without a server", "group", group, "resource", b.Resource, "epoch", b.Epoch, "reason", b.String())
	res, err := p.write(ctx, as, b)
	if err != nil {
		return nil, err
	}
	answer.Address, answer.Message = res.Address, res.Message
	return answer, nil
}

// here is the one resource of group on this node.
func here(a *assignment.Assignment, group forestall.GroupID, resource forestall.ResourceID) (assignment.Assigned, error) {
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

// around finds out what speaks against another writer: whom the servers, the other
// nodes of the group and the resource itself tell of.
func (p *peers) around(ctx context.Context, as assignment.Assigned, epoch uint64, answer *forestallpb.BreakGlassResponse) error {
	group := as.Resource.Group
	known := func(format string, args ...any) { answer.Known = append(answer.Known, fmt.Sprintf(format, args...)) }
	unproven := func(format string, args ...any) {
		answer.Unproven = append(answer.Unproven, fmt.Sprintf(format, args...))
	}
	if p.reachesLeader(ctx, group, epoch, askServers) {
		return fmt.Errorf("the servers are reachable and have a leader: use forestall group failover %s: %w", group, forestall.ErrRefused)
	}
	known("this node cannot reach a server that has a leader")
	unproven("the servers are really down; if this node is only partitioned from them, they may keep the primary or promote another standby")
	members := p.a.assignments.Current().Members[group]
	ctx, cancel := context.WithTimeout(ctx, askServers)
	defer cancel()
	found, errs := make([]*forestallpb.StandsResponse, len(members)), make([]error, len(members))
	var wg sync.WaitGroup
	for i, m := range members {
		wg.Go(func() { found[i], errs[i] = p.askForWriter(ctx, m, group, epoch) })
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
		case m.Node != p.a.cfg.Node:
			known("%s is reachable and has no primary", m.Node)
		}
	}
	seen, err := p.a.parts.Drivers[as.Spec.Driver].Monitor(ctx, p.a.usable(as).Ref(p.a.home, p.a.cfg.Address))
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
func (p *peers) reachesLeader(ctx context.Context, group forestall.GroupID, epoch uint64, within time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	_, err := p.servers(ctx, group, epoch)
	return err == nil
}

// findWriter reports what this node knows against a break-glass promotion elsewhere. Any epoch
// counts, because a node without servers misses a failover.
func (p *peers) findWriter(ctx context.Context, group forestall.GroupID, epoch uint64) (*forestallpb.StandsResponse, error) {
	held, err := p.guard.Leases(ctx)
	if left := held[group].Left; err != nil || left > 0 {
		return &forestallpb.StandsResponse{Left: durationpb.New(left)}, err
	}
	return &forestallpb.StandsResponse{LeaderReachable: p.reachesLeader(ctx, group, epoch, askServers/2)}, nil
}

// askForWriter calls findWriter on a member's node. An agent of release 0f86fe7 or earlier
// reports only a writer of epoch.
func (p *peers) askForWriter(ctx context.Context, m lease.Member, group forestall.GroupID, epoch uint64) (*forestallpb.StandsResponse, error) {
	if m.Node == p.a.cfg.Node || m.Peer == "" {
		left, err := peersOf{p}.ask(ctx, m, group, epoch)
		return &forestallpb.StandsResponse{Left: durationpb.New(left)}, err
	}
	c, err := peersOf{p}.to(m)
	if err != nil {
		return nil, err
	}
	return c.Stands(ctx, &forestallpb.StandsRequest{Group: string(group), Epoch: epoch, BreakGlass: true})
}

// letGo ends this node's promises to the writer before, and waits for the last.
func (p *peers) letGo(ctx context.Context, group forestall.GroupID, epoch uint64) error {
	left, err := p.guard.Withhold(ctx, group, epoch)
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

// write has the resource wait for nobody, and become the writer.
func (p *peers) write(ctx context.Context, as assignment.Assigned, b forestall.BreakGlassPromotion) (forestall.TaskResult, error) {
	spec, err := json.Marshal(as.Spec)
	if err != nil {
		return forestall.TaskResult{}, err
	}
	t := forestall.Task{
		Node: p.a.cfg.Node, Group: as.Resource.Group, Resource: b.Resource, Epoch: b.Epoch, Spec: spec, Tier: as.Resource.Tier,
		Role: forestall.RoleWriter, Sync: &forestall.SyncSet{}, Glass: b.ID, Timeout: forestall.Duration(activateFor),
	}
	verbs := []forestall.TaskVerb{forestall.VerbBreakGlass}
	if as.Spec.Capabilities().Synchronous { // the other standbys may be lost permanently
		verbs = []forestall.TaskVerb{forestall.VerbSynchronize, forestall.VerbBreakGlass}
	}
	var res forestall.TaskResult
	for _, t.Verb = range verbs {
		t.ID = forestall.TaskID(fmt.Sprintf("glass.%s.%s", t.Verb, rand.Text()))
		if res, err = p.a.runner.Do(ctx, t); err != nil {
			return res, err
		}
		if !res.OK {
			return res, fmt.Errorf("%s of %s: %s: %w: run the same command again", t.Verb, b.Resource, res.Message, forestall.ErrUnavailable)
		}
	}
	return res, nil
}

// BreakGlass sends a break-glass request to the local agent, using the node's own
// certificate. It returns forestall.ErrUnavailable if the agent is not running. If
// dial is nil, it uses TCP.
func BreakGlass(ctx context.Context, cfg Config, dial func(context.Context, string) (net.Conn, error), r *forestallpb.BreakGlassRequest) (*forestallpb.BreakGlassResponse, error) {
	keeper, err := tlsx.Load(filepath.Join(cfg.DataDir, "tls"), slog.New(slog.DiscardHandler))
	if err != nil {
		return nil, err
	}
	_, address := cfg.peerAddresses()
	conn, err := conns.Connect(address, keeper.AgentConfig(string(cfg.Node), tlsx.KeyID(keeper.Certificate().Leaf), "h2"), dial)
	if err != nil {
		return nil, err
	}
	defer conn.Close() //nolint:errcheck // the answer is all that counts
	answer, err := forestallpb.NewAgentPeerClient(conn).BreakGlass(ctx, r)
	return answer, convert.FromError(err)
}
