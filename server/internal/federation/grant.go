package federation

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/federation/sites"
)

func (svc service) GrantFederation(ctx context.Context, r *forestallpb.GrantFederationRequest) (*forestallpb.GrantFederationResponse, error) {
	name, unshare := r.GetDatacenter(), sites.Retype[forestall.EnvironmentID](r.GetUnshare())
	switch record := svc.record(); {
	case record.ID == "":
		return nil, errNotFederated
	case (name == "") != (r.GetAccess() == ""):
		return nil, &forestall.FieldError{Field: "access", Value: r.GetAccess(), Remedy: "give a datacenter together with its access"}
	case name == svc.name() || name != "" && record.Datacenter(name) == nil:
		return nil, &forestall.FieldError{Field: "datacenter", Value: name, Remedy: "name another member; see forestall federation status"}
	}
	for _, e := range unshare {
		if !slices.Contains(svc.record().Environments, e) {
			return nil, &forestall.FieldError{Field: "unshare", Value: string(e), Remedy: "use an environment that " + svc.name() + " shares"}
		}
	}
	if err := cmp.Or(svc.checkGrant(r.GetAccess(), r.GetShare()), svc.checkUnused(func(e forestall.EnvironmentID) bool { return slices.Contains(unshare, svc.unqualified(e)) })); err != nil {
		return nil, err
	}
	message := fmt.Sprintf("federation rights changed: shared %v, unshared %v", r.GetShare(), unshare)
	if name != "" {
		message += fmt.Sprintf(", access of %s: %s", name, r.GetAccess())
	}
	return &forestallpb.GrantFederationResponse{}, svc.changeLocal(ctx, rpc.CallerOf(ctx).Name, message, func(record *fsm.Federation) error {
		if name != "" {
			record.Access[name] = r.GetAccess()
		}
		share(record, r.GetShare())
		record.Environments = slices.DeleteFunc(record.Environments, func(e forestall.EnvironmentID) bool { return slices.Contains(unshare, e) })
		return nil
	})
}

// checkGrant validates the rights in a request.
func (p *Participant) checkGrant(access string, share []string) error {
	s := p.local.Raft.State()
	if access != "" && access != "none" && !slices.Contains(forestall.UserRoles, access) {
		return &forestall.FieldError{Field: "access", Value: access, Remedy: "use none, " + strings.Join(forestall.UserRoles, ", ")}
	}
	for _, e := range sites.Retype[forestall.EnvironmentID](share) {
		if _, ok := s.Environment(e); !ok {
			return &forestall.FieldError{Field: "share", Value: string(e), Remedy: "use an environment of " + p.name() + "; see forestall environment list"}
		}
		if err := forestall.CheckName("share", string(p.qualified(e))); err != nil {
			return err
		}
	}
	return checkDatacenterName(p.name())
}

func share(r *fsm.Federation, environments []string) {
	r.Environments = slices.Compact(slices.Sorted(slices.Values(append(r.Environments, sites.Retype[forestall.EnvironmentID](environments)...))))
}

// checkUnused returns an error if a cross-site group uses a matching environment.
func (p *Participant) checkUnused(matches func(forestall.EnvironmentID) bool) error {
	log, record := p.State(), p.record()
	if len(record.Shared) > 0 && log.Index() < record.Synced || len(record.Outgoing) > 0 {
		return fmt.Errorf("%w: this server's copy of the federation log is not current", forestall.ErrUnavailable)
	}
	for g := range log.Groups() {
		if used := sites.Used(log, g); slices.ContainsFunc(used, matches) {
			return fmt.Errorf("%w: cross-site group %s uses %s; first confine the group to one datacenter: change its spec, and remove its other resources with forestall group standby remove",
				forestall.ErrRefused, g.Spec.ID, used[slices.IndexFunc(used, matches)])
		}
	}
	return nil
}
