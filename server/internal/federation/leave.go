package federation

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/federation/wan"
)

func (a federationAPI) LeaveFederation(ctx context.Context, r *forestallpb.LeaveFederationRequest) (*forestallpb.LeaveFederationResponse, error) {
	name, actor := cmp.Or(r.GetDatacenter(), a.cfg.Name), rpc.CallerOf(ctx).Name
	return &forestallpb.LeaveFederationResponse{}, a.exclusively(ctx, func() error {
		record := a.record()
		switch {
		case len(record.Unconfirmed) > 0 && name == a.cfg.Name && r.GetForce() && a.leader().Address == "": // the rest of the federation is lost
			return a.forgetMembership(ctx, actor)
		case len(record.Unconfirmed) > 0:
			return fmt.Errorf("%w: %s", forestall.ErrRefused, a.rejoinAdvice())
		case record.ID == "":
			return errNotFederated
		case record.Datacenter(name) == nil:
			return fmt.Errorf("datacenter %q: %w; see forestall datacenter list", name, forestall.ErrUnknown)
		case name == a.cfg.Name && !r.GetForce():
			if err := a.reclaim(ctx, map[forestall.GroupID]time.Time{}, 0); err != nil {
				return err
			}
		}
		// With force, the state machine decides which resources of a lost datacenter it can forget.
		if lost := r.GetForce() && !a.reachable(name); !lost {
			if err := a.checkUnused(func(e forestall.EnvironmentID) bool { return a.State().DatacenterOf(e) == name }); err != nil {
				return err
			}
		}
		others := slices.ContainsFunc(record.Datacenters, func(d fsm.Datacenter) bool { return d.Name != name && !d.Witness })
		if name != a.cfg.Name || others && !r.GetForce() {
			if err := a.remove(ctx, actor, name); err != nil || name != a.cfg.Name {
				return err
			}
		}
		return a.forgetMembership(ctx, actor)
	})
}

func (f *Participant) forgetMembership(ctx context.Context, actor string) error {
	return f.changeLocal(ctx, actor, "left the federation", func(record *fsm.Federation) error {
		*record = fsm.Federation{Index: record.Index}
		return nil
	})
}

// remove takes a datacenter's environments and votes away, and then its membership.
func (f *Participant) remove(ctx context.Context, actor, name string) error {
	err := changeRecord(ctx, f.State, func(c fsm.PutFederation) error {
		log, commands := f.State(), []fsm.Command{c}
		for n := range log.Nodes() {
			if log.DatacenterOf(n.Environment) == name {
				commands = append(commands, fsm.DeleteNode{ID: n.ID, Gone: !f.reachable(name)})
			}
		}
		for e := range log.Environments() {
			if log.DatacenterOf(e.ID) == name {
				commands = append(commands, fsm.DeleteEnvironment{ID: e.ID})
			}
		}
		return f.commit(ctx, actor, commands...)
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
	if !f.await(ctx, func() bool { return f.removed(ctx, name) }) {
		return fmt.Errorf("%w: the servers of %s are still members of the federation log; repeat the command", forestall.ErrUnavailable, name)
	}
	return nil
}

// removed reports whether a server of another datacenter knows that name has no votes left.
func (f *Participant) removed(ctx context.Context, name string) bool {
	if name != f.cfg.Name {
		return f.record().Datacenter(name) == nil
	}
	return slices.ContainsFunc(f.alive(), func(m wan.Member) bool {
		if m.Datacenter == name {
			return false
		}
		r, err := f.describe(ctx, m, &forestallpb.DescribeLogRequest{})
		if err != nil {
			return errors.Is(err, forestall.ErrPermissionDenied)
		}
		return len(r.GetMembers()) > 0 && !slices.ContainsFunc(r.GetMembers(), func(id string) bool { return wan.ParseMember(id).Datacenter == name })
	})
}
