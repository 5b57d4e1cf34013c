package federation

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/federation/sites"
	"github.com/forestall/forestall/server/internal/federation/wan"
)

// RecoverFederation starts a new generation of the federation log. During a rebuild, it instead
// stops waiting for the lost datacenter.
func (svc service) RecoverFederation(ctx context.Context, r *forestallpb.RecoverFederationRequest) (*forestallpb.RecoverFederationResponse, error) {
	lost, record, actor := r.GetLost(), svc.record(), rpc.CallerOf(ctx).Name
	var err error
	switch {
	case record.ID == "" && (lost != allLost || len(record.Unconfirmed) == 0):
		return nil, errNotFederated
	case strings.TrimSpace(r.GetReason()) == "":
		return nil, &forestall.FieldError{Field: "reason", Remedy: "give a reason for the event log"}
	case lost != svc.name() && slices.Contains(svc.State().Unreported(), lost):
		if svc.reachable(lost) {
			return nil, errNotLost(lost)
		}
		err = svc.markReported(ctx, actor, lost, fmt.Sprintf("the federation log is rebuilt without %s: %.1024s", lost, r.GetReason()))
	case lost != allLost && record.Datacenter(lost) == nil || lost == svc.name():
		return nil, &forestall.FieldError{Field: "lost", Value: lost, Remedy: "name the other datacenter; see forestall federation status"}
	case svc.leader().Address != "":
		return nil, fmt.Errorf("%w: the federation log has a leader (%s) and needs no recovery", forestall.ErrRefused, svc.leader().Name())
	case lost == allLost:
		err = svc.rebuildLog(ctx, actor, r.GetReason())
	default:
		err = svc.continueWithout(ctx, actor, lost, r.GetReason())
	}
	if err == nil && !svc.await(ctx, func() bool { return svc.leader().Address != "" }) {
		err = fmt.Errorf("%w: the federation log has no leader yet; see the log of server %s", forestall.ErrOutcomeUnknown, svc.record().Seed)
	}
	return &forestallpb.RecoverFederationResponse{}, err
}

func errNotLost(datacenter string) error {
	return fmt.Errorf("%w: a server of %s is responding, so that datacenter is not lost", forestall.ErrRefused, datacenter)
}

// continueWithout starts a generation from the newest local copy. The lost datacenter cannot
// continue the old generation, because it has no majority there.
func (p *Participant) continueWithout(ctx context.Context, actor, lost, reason string) error {
	record := p.record()
	if slices.ContainsFunc(p.copies(ctx, lost, record.Datacenter(lost).Servers), func(c sites.Copy) bool { return c.Index > 0 }) { // restored servers have an empty log
		return errNotLost(lost)
	}
	newest, complete := sites.Newest(p.copies(ctx, p.name(), p.local.Addresses()))
	if !complete {
		return fmt.Errorf("%w: the responding servers of %s have less than half of the votes (%s), so the others may have continued without them; bring another voter back, or if their data is lost, run: forestall federation recover --lost all",
			forestall.ErrRefused, p.name(), strings.Join(newest.Voters, ", "))
	}
	return p.changeLocal(ctx, actor, fmt.Sprintf("the federation log continues without %s: %.1024s", lost, reason), func(next *fsm.Federation) error {
		if next.Generation == record.Generation {
			next.Generation, next.Seed = next.Generation+1, newest.ID
		}
		return nil
	})
}

// copies describes the log on each responding server of a datacenter.
func (p *Participant) copies(ctx context.Context, datacenter string, addresses []string) []sites.Copy {
	all := make([]sites.Copy, len(addresses))
	var calls sync.WaitGroup
	for i, address := range addresses {
		calls.Go(func() {
			if r, err := p.describe(ctx, wan.Member{Datacenter: datacenter, Address: address}, &forestallpb.DescribeLogRequest{}); err == nil {
				all[i] = sites.Copy{ID: r.GetId(), Term: r.GetLastTerm(), Index: r.GetLastIndex(), Voters: r.GetVoters()}
			}
		})
	}
	calls.Wait()
	return slices.DeleteFunc(all, func(c sites.Copy) bool { return c.ID == "" })
}
