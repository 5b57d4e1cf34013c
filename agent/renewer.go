package agent

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/conns"
	"github.com/forestall/forestall/agent/internal/duplicate"
	"github.com/forestall/forestall/agent/lease"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
)

// renewer requests leases from the preferred server, and from all of them if that one does
// not respond soon. Followers forward the request to the leader.
type renewer struct {
	*links
	// crossSite reports whether the federation log manages a group.
	crossSite func(forestall.GroupID) bool
	bootID    string
}

func (a *Agent) newRenewer() *renewer {
	return &renewer{links: &links{servers: a.servers, Pool: conns.Pool[string]{Dial: a.dial}}, crossSite: a.isCrossSite, bootID: duplicate.BootID(a.home.Root())}
}

// hedge is the part of a request's time, one in so many, after which the other
// servers are asked too.
const hedge = 3

// renew implements lease.Renew.
func (r *renewer) renew(ctx context.Context, group forestall.GroupID, resource forestall.ResourceID, epoch, revision uint64, holds bool) (lease.Answer, error) {
	return r.question(ctx, &forestallpb.RenewRequest{Group: string(group), Resource: string(resource), Epoch: epoch, Revision: revision, Holds: holds, BootId: r.bootID})
}

// stands implements lease.Ask.
func (r *renewer) stands(ctx context.Context, group forestall.GroupID, epoch uint64) (lease.Answer, error) {
	return r.question(ctx, &forestallpb.RenewRequest{Group: string(group), Epoch: epoch})
}

// check is like stands, but asks one server, and the next one after a failure. Routers can
// also ask the writer's agent, so they leave the servers' capacity to the renewals.
func (r *renewer) check(ctx context.Context, group forestall.GroupID, epoch uint64) (lease.Answer, error) {
	servers := r.servers()
	skip := r.skip.Load()
	server := servers[(slices.Index(servers, r.first(servers))+int(skip))%len(servers)]
	a := r.ask(ctx, server, &forestallpb.RenewRequest{Group: string(group), Epoch: epoch, CrossSite: r.crossSite(group)})
	if a.err != nil {
		r.skip.CompareAndSwap(skip, (skip+1)%int32(len(servers)))
	} else {
		r.prefer(server)
	}
	return a.Answer, a.err
}

func (r *renewer) question(ctx context.Context, req *forestallpb.RenewRequest) (lease.Answer, error) {
	req.CrossSite = r.crossSite(forestall.GroupID(req.GetGroup()))
	ctx, cancel := context.WithCancel(ctx)
	servers := r.servers()
	answers := make(chan answered, len(servers))
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	first := r.first(servers)
	ask := func(server string) { wg.Go(func() { answers <- r.ask(ctx, server, req) }) }
	ask(first)
	open, rest := 1, true
	others := func() {
		for _, s := range servers {
			if s != first {
				ask(s)
				open++
			}
		}
		rest = false
	}
	soon := time.Second / hedge
	if end, ok := ctx.Deadline(); ok {
		soon = time.Until(end) / hedge
	}
	timer := time.NewTimer(soon)
	defer timer.Stop()
	var errs []error
	for {
		select {
		case a := <-answers:
			open--
			if a.err == nil {
				r.prefer(a.server)
				return a.Answer, nil
			}
			errs = append(errs, a.err)
			if rest {
				others()
			}
			if open == 0 {
				return lease.Answer{}, errors.Join(errs...)
			}
		case <-timer.C:
			if rest {
				others()
			}
		}
	}
}

type answered struct {
	lease.Answer
	server string
	err    error
}

func (r *renewer) ask(ctx context.Context, server string, req *forestallpb.RenewRequest) answered {
	conn, err := r.Get(server)
	if err != nil {
		return answered{err: err}
	}
	m, err := forestallpb.NewAgentLinkClient(conn).Renew(ctx, req)
	if err != nil {
		return answered{err: convert.FromError(err)}
	}
	a := lease.Answer{
		Granted: m.GetGranted(), Released: m.GetReleased(), TTL: m.GetTtl().AsDuration(), Reason: m.GetReason(),
		OnControlLoss: m.GetOnControlLoss(), Revision: m.GetRevision(),
	}
	for _, m := range m.GetMembers() {
		a.Members = append(a.Members, assignment.DecodeMember(m))
	}
	return answered{Answer: a, server: server}
}
