package agent

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing"
)

// Router is a routing.Sink with a background loop.
type Router interface {
	routing.Sink
	Run(ctx context.Context) error
}

// Routers applies each route to several routers. The first is the built-in router,
// which persists the route. The others are then updated concurrently.
type Routers []Router

// Run runs all routers until ctx is cancelled or one fails.
func (rs Routers) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, r := range rs {
		g.Go(func() error { return r.Run(ctx) })
	}
	return g.Wait()
}

// Apply applies route to all routers and joins their errors. A slow or failing
// integration does not block the others.
func (rs Routers) Apply(ctx context.Context, route forestall.Route) error {
	return rs.applyAll(ctx, []forestall.Route{route})[0]
}

// batchApplier is a router that applies several routes faster together than one by one.
type batchApplier interface {
	ApplyAll(context.Context, []forestall.Route) []error
}

// applyAll is like Apply for several routes, and returns the result of each.
func (rs Routers) applyAll(ctx context.Context, routes []forestall.Route) []error {
	results := make([][]error, len(rs))
	apply := func(i int) {
		if r, ok := rs[i].(batchApplier); ok {
			results[i] = r.ApplyAll(ctx, routes)
			return
		}
		for _, route := range routes {
			if i > 0 && isReservation(route) {
				results[i] = append(results[i], rs[i].Remove(ctx, route.Group))
				continue
			}
			results[i] = append(results[i], rs[i].Apply(ctx, route))
		}
	}
	var others sync.WaitGroup
	for i := range rs {
		if i == 0 {
			apply(i)
			continue
		}
		others.Go(func() { apply(i) })
	}
	others.Wait()
	joined := make([]error, len(routes))
	for _, errs := range results {
		for i, err := range errs {
			joined[i] = errors.Join(joined[i], err)
		}
	}
	return joined
}

// isReservation reports whether a route only keeps its names from other groups in the built-in router.
func isReservation(r forestall.Route) bool {
	return len(r.Listen.Hosts) > 0 && len(r.Endpoints) == 0 && r.Listen.ReadOnly == nil
}

// asRouters returns r as a list, which is nil if r is.
func asRouters(r Router) Routers {
	if rs, ok := r.(Routers); ok || r == nil {
		return rs
	}
	return Routers{r}
}

// Remove removes the group's route from all routers.
func (rs Routers) Remove(ctx context.Context, group forestall.GroupID) error {
	var errs []error
	for _, r := range rs {
		errs = append(errs, r.Remove(ctx, group))
	}
	return errors.Join(errs...)
}

// SetFailed implements routing.Sink.
func (rs Routers) SetFailed(failed []forestall.ResourceID) {
	for _, r := range rs {
		r.SetFailed(failed)
	}
}

// Status returns one status per group, with the lowest applied version and the summed
// connection counts of all routers.
func (rs Routers) Status() []forestall.RouterStatus { return rs.statusOf(nil) }

// statusOf is like Status for the wanted groups, or for all if that is nil.
func (rs Routers) statusOf(wanted map[forestall.GroupID]bool) []forestall.RouterStatus {
	if wanted != nil && len(wanted) == 0 {
		return nil
	}
	groups := map[forestall.GroupID]forestall.RouterStatus{}
	for _, r := range rs {
		for _, st := range statusOf(r, wanted) {
			if before, ok := groups[st.Group]; ok {
				st = mergeStatus(before, st)
			}
			groups[st.Group] = st
		}
	}
	out := make([]forestall.RouterStatus, 0, len(groups))
	for _, g := range slices.Sorted(maps.Keys(groups)) {
		out = append(out, groups[g])
	}
	return out
}

func statusOf(r Router, wanted map[forestall.GroupID]bool) (all []forestall.RouterStatus) {
	onDemand, ok := r.(routing.OnDemandSink)
	if !ok || wanted == nil {
		return slices.DeleteFunc(slices.Clone(r.Status()), func(st forestall.RouterStatus) bool {
			_, listed := wanted[st.Group]
			return wanted != nil && !listed
		})
	}
	for group := range wanted {
		if st, ok := onDemand.StatusOf(group); ok {
			all = append(all, st)
		}
	}
	return all
}

// mergeStatus combines the status of one route in two routers.
func mergeStatus(a, b forestall.RouterStatus) forestall.RouterStatus {
	out := forestall.RouterStatus{Group: a.Group, Version: min(a.Version, b.Version), Waiting: a.Waiting + b.Waiting, Asked: a.Asked + b.Asked}
	out.Error = strings.Join(slices.DeleteFunc([]string{a.Error, b.Error}, func(s string) bool { return s == "" }), "; ")
	out.Refused, out.Limited = a.Refused+b.Refused, a.Limited+b.Limited
	out.Unchecked = slices.Concat(a.Unchecked, b.Unchecked)
	out.Endpoints = slices.Clone(a.Endpoints)
	for _, e := range b.Endpoints {
		i := slices.IndexFunc(out.Endpoints, func(x forestall.EndpointStatus) bool { return x.Resource == e.Resource })
		if i < 0 {
			out.Endpoints = append(out.Endpoints, e)
			continue
		}
		sum := &out.Endpoints[i]
		sum.Open, sum.Held, sum.Total = sum.Open+e.Open, sum.Held+e.Held, sum.Total+e.Total
		sum.Failed, sum.Errors, sum.Bytes = sum.Failed+e.Failed, sum.Errors+e.Errors, sum.Bytes+e.Bytes
		sum.Retried += e.Retried
	}
	return out
}
