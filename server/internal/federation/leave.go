package federation

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/federation/wan"
)

func (svc service) LeaveFederation(ctx context.Context, r *forestallpb.LeaveFederationRequest) (*forestallpb.LeaveFederationResponse, error) {
	name, actor := cmp.Or(r.GetDatacenter(), svc.name()), rpc.CallerOf(ctx).Name
	return &forestallpb.LeaveFederationResponse{}, svc.exclusively(ctx, func() error {
		record := svc.record()
		switch {
		case len(record.Unconfirmed) > 0 && name == svc.name() && r.GetForce() && svc.leader().Address == "": // the rest of the federation is lost
			return svc.forgetMembership(ctx, actor)
		case len(record.Unconfirmed) > 0:
			return fmt.Errorf("%w: %s", forestall.ErrRefused, svc.rejoinAdvice())
		case record.ID == "":
			return errNotFederated
		case record.Datacenter(name) == nil:
			return fmt.Errorf("datacenter %q: %w; see forestall federation status", name, forestall.ErrUnknown)
		case name == svc.name() && !r.GetForce():
			if err := svc.reclaim(ctx, map[forestall.GroupID]time.Time{}, 0); err != nil {
				return err
			}
		}
		// Skip this check when an unreachable datacenter is removed by force. The state machine
		// then decides which of its resources can be dropped.
		if lost := r.GetForce() && !svc.reachable(name); !lost {
			if err := svc.checkUnused(func(e forestall.EnvironmentID) bool { return svc.State().DatacenterOf(e) == name }); err != nil {
				return err
			}
		}
		others := slices.ContainsFunc(record.Datacenters, func(d fsm.Datacenter) bool { return d.Name != name && !d.Witness })
		if name != svc.name() || others && !r.GetForce() {
			if err := svc.remove(ctx, actor, name); err != nil || name != svc.name() {
				return err
			}
		}
		return svc.forgetMembership(ctx, actor)
	})
}

func (p *Participant) forgetMembership(ctx context.Context, actor string) error {
	return p.changeLocal(ctx, actor, "left the federation", func(record *fsm.Federation) error {
		*record = fsm.Federation{Index: record.Index}
		return nil
	})
}

// remove removes a datacenter's environments and votes, and then its membership.
func (p *Participant) remove(ctx context.Context, actor, name string) error {
	err := changeRecord(ctx, p.State, func(c fsm.PutFederation) error {
		log, commands := p.State(), []fsm.Command{c}
		for n := range log.Nodes() {
			if log.DatacenterOf(n.Environment) == name {
				commands = append(commands, fsm.DeleteNode{ID: n.ID, Gone: !p.reachable(name)})
			}
		}
		for e := range log.Environments() {
			if log.DatacenterOf(e.ID) == name {
				commands = append(commands, fsm.DeleteEnvironment{ID: e.ID})
			}
		}
		return p.commit(ctx, actor, commands...)
	}, func(r *fsm.Federation) error {
		if d := r.Datacenter(name); d != nil {
			d.Leaving = true
		}
		return nil
	})
	if err != nil {
		return err
	}
	// A server that has been removed no longer receives the log, so it asks the others.
	if !p.await(ctx, func() bool { return p.removed(ctx, name) }) {
		return fmt.Errorf("%w: the servers of %s are still members of the federation log; repeat the command", forestall.ErrUnavailable, name)
	}
	return nil
}

// removed reports whether a server of another datacenter confirms that name has no votes left.
func (p *Participant) removed(ctx context.Context, name string) bool {
	if name != p.name() {
		return p.record().Datacenter(name) == nil
	}
	return slices.ContainsFunc(p.alive(), func(m wan.Member) bool {
		if m.Datacenter == name {
			return false
		}
		r, err := p.describe(ctx, m, &forestallpb.DescribeLogRequest{})
		if err != nil {
			return errors.Is(err, forestall.ErrPermissionDenied)
		}
		return len(r.GetMembers()) > 0 && !slices.ContainsFunc(r.GetMembers(), func(id string) bool { return wan.ParseMember(id).Datacenter == name })
	})
}
