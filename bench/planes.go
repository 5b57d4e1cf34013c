package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	corev3 "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	endpointv3 "github.com/envoyproxy/go-control-plane/envoy/config/endpoint/v3"
	discovery "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	"github.com/miekg/dns"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/test/smoke/cluster"
)

// plane is one way by which clients follow a route.
type plane struct {
	name     string
	promised bool                                  // its p99 has a target
	leads    func(context.Context) (string, error) // to which host it leads now
	took     []time.Duration                       // from each proposal of a route until it led there
}

func planes(ctx context.Context, iface string) ([]*plane, error) {
	told, err := xds(ctx)
	if err != nil {
		return nil, err
	}
	all := []*plane{
		{name: "router", promised: true, leads: func(context.Context) (string, error) { return once(routerAt) }},
		{name: "xDS", promised: true, leads: told},
		{name: "HAProxy", leads: func(context.Context) (string, error) { return once(haproxyAt) }},
		{name: "DNS", leads: lookUp},
	}
	if iface != "" {
		all = append(all, &plane{name: "virtual IP", leads: func(context.Context) (string, error) { return holder(iface) }})
	}
	return all, nil
}

// lookUp asks the agent's DNS.
func lookUp(ctx context.Context) (string, error) {
	m := new(dns.Msg)
	m.SetQuestion("flow.bench.test.", dns.TypeA)
	answer, err := dns.ExchangeContext(ctx, m, dnsAt)
	if err != nil {
		return "", err
	}
	for _, r := range answer.Answer {
		if a, ok := r.(*dns.A); ok {
			return a.A.String(), nil
		}
	}
	return "", nil
}

// holder is the host that has the virtual IP address: e1, or else the other one.
func holder(iface string) (string, error) {
	i, err := net.InterfaceByName(iface)
	if err != nil {
		return "", err
	}
	all, err := i.Addrs()
	if slices.ContainsFunc(all, func(a net.Addr) bool { n, ok := a.(*net.IPNet); return ok && n.IP.String() == virtualIP }) {
		return hosts["e1"], err
	}
	return hosts["e2"], err
}

// xds is a client that is told of endpoints, as Envoy and gRPC are.
func xds(ctx context.Context) (leads func(context.Context) (string, error), err error) {
	conn, err := grpc.NewClient(xdsAt, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { conn.Close() }) //nolint:errcheck // closing is all that is wanted
	stream, err := discovery.NewAggregatedDiscoveryServiceClient(conn).StreamAggregatedResources(ctx, grpc.WaitForReady(true))
	if err != nil {
		return nil, err
	}
	ask := &discovery.DiscoveryRequest{Node: &corev3.Node{Id: "bench"}, TypeUrl: "type.googleapis.com/envoy.config.endpoint.v3.ClusterLoadAssignment", ResourceNames: []string{"flow"}}
	if err := stream.Send(ask); err != nil {
		return nil, err
	}
	var last atomic.Pointer[string]
	last.Store(new(string))
	go func() { // ends with the connection, which ends with ctx
		for {
			m, err := stream.Recv()
			if err != nil {
				return
			}
			for _, r := range m.GetResources() {
				var all endpointv3.ClusterLoadAssignment
				if r.UnmarshalTo(&all) == nil {
					host := weightiest(&all)
					last.Store(&host)
				}
			}
			if stream.Send(&discovery.DiscoveryRequest{TypeUrl: ask.TypeUrl, ResourceNames: ask.ResourceNames, VersionInfo: m.GetVersionInfo(), ResponseNonce: m.GetNonce()}) != nil {
				return
			}
		}
	}()
	return func(context.Context) (string, error) { return *last.Load(), nil }, nil
}

func weightiest(all *endpointv3.ClusterLoadAssignment) (host string) {
	most := uint32(0)
	for _, l := range all.GetEndpoints() {
		for _, e := range l.GetLbEndpoints() {
			if w := e.GetLoadBalancingWeight().GetValue(); w > most {
				most, host = w, e.GetEndpoint().GetAddress().GetSocketAddress().GetAddress()
			}
		}
	}
	return host
}

// effects sends all work to one endpoint and to the other by turns, and notes when each
// plane leads there. The time begins when the leader asks the others to agree on the new
// route, so that the commit itself is within.
func effects(ctx context.Context, c *cluster.Cluster, ends []*forestallpb.Resource, planes []*plane, changes int) error {
	for i := range changes + 1 {
		to, other := ends[i%2], ends[(i+1)%2]
		host, _, err := net.SplitHostPort(to.GetAddress())
		if err != nil {
			return err
		}
		var all sync.WaitGroup
		limit, cancel := context.WithTimeout(ctx, 10*time.Second)
		ats, faults := make([]time.Time, len(planes)), make([]error, len(planes))
		for j, p := range planes {
			all.Go(func() { ats[j], faults[j] = p.until(limit, host) })
		}
		began, err := redirect(ctx, c, map[string]int32{to.GetId(): 100, other.GetId(): 0})
		if err != nil {
			cancel()
		}
		all.Wait()
		cancel()
		if err := errors.Join(append(faults, err)...); err != nil {
			return fmt.Errorf("change %d: %w", i, err)
		}
		for j, p := range planes {
			if i > 0 { // the first may change nothing
				p.took = append(p.took, ats[j].Sub(began))
			}
		}
	}
	_, err := redirect(ctx, c, map[string]int32{ends[0].GetId(): 50, ends[1].GetId(): 50})
	return err
}

// redirect sets weights, and returns when the leader proposed them.
func redirect(ctx context.Context, c *cluster.Cluster, weights map[string]int32) (time.Time, error) {
	r, err := c.StartOperation(ctx, &forestallpb.StartOperationRequest{Group: "flow", Kind: "redirect", Reason: "measured", Weights: weights})
	if err != nil {
		return time.Time{}, err
	}
	op, err := ended(ctx, c, r.GetOperation().GetId())
	return op.GetEndedAt().AsTime(), err
}

// ended waits for the end of an operation, which must be good.
func ended(ctx context.Context, c *cluster.Cluster, id string) (op *forestallpb.Operation, err error) {
	err = local.Until(ctx, time.Minute, "the end of "+id, func(ctx context.Context) (bool, error) {
		r, err := c.GetOperation(ctx, &forestallpb.GetOperationRequest{Id: id})
		op = r.GetOperation()
		return op.GetEndedAt() != nil, err
	})
	if bad := op.GetError(); err == nil && bad != "" {
		err = fmt.Errorf("%s: %s", id, bad)
	}
	return op, err
}

// until looks again and again whether the plane leads to host, less often where nothing
// is promised: each look costs the others time. It returns when the first one began that
// was led there.
func (p *plane) until(ctx context.Context, host string) (time.Time, error) {
	every := 5 * time.Millisecond
	if p.promised {
		every = 2 * time.Millisecond
	}
	for {
		began := time.Now()
		at, err := p.leads(ctx)
		if err == nil && at == host {
			return began, nil
		}
		if sleep(ctx, every) != nil {
			return time.Time{}, errors.Join(fmt.Errorf("%s routes to %q, expected %s", p.name, at, host), err)
		}
	}
}

// drained is what callers saw while endpoints were drained and stopped.
type drained struct {
	moves, requests, failed int
	rate                    float64 // requests a second that there were
	why                     error   // of the first that failed
}

// drains moves an endpoint to the standby, again and again, while requests come at rate,
// ten on each connection.
func drains(ctx context.Context, c *cluster.Cluster, moves, rate int) (d drained, err error) {
	load, stop := context.WithCancel(ctx)
	const callers, each = 50, 10
	var mu sync.Mutex // guards d
	began := time.Now()
	var all sync.WaitGroup
	all.Go(func() {
		_ = together(load, callers, func(ctx context.Context, _ int) error {
			tick := time.NewTicker(time.Second * callers / time.Duration(rate))
			defer tick.Stop()
			for ctx.Err() == nil {
				done, err := several(routerAt, each, tick.C)
				mu.Lock()
				if d.requests += done; err != nil {
					d.requests++
					d.failed++
					d.why = errors.Join(d.why, err)
				}
				mu.Unlock()
			}
			return nil
		})
	})
	for d.moves < moves && err == nil {
		if err = move(ctx, c); err == nil {
			d.moves++
		}
	}
	stop()
	all.Wait()
	d.rate = float64(d.requests) / time.Since(began).Seconds()
	return d, err
}

// move has the standby take over from an endpoint, once there is one.
func move(ctx context.Context, c *cluster.Cluster) error {
	if err := local.Until(ctx, time.Minute, "standby", func(ctx context.Context) (bool, error) {
		g, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: "flow"})
		return err == nil && standby(g) && g.GetGroup().GetOperation() == "", errors.Join(err, fmt.Errorf("%v: %s", g.GetGroup().GetResources(), g.GetDecision().GetReason()))
	}); err != nil {
		return err
	}
	r, err := c.StartOperation(ctx, &forestallpb.StartOperationRequest{Group: "flow", Kind: "switchover", Reason: "measured"})
	if err != nil {
		return err
	}
	_, err = ended(ctx, c, r.GetOperation().GetId())
	return err
}
