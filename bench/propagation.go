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
	"github.com/forestall/forestall/internal/localcluster"
)

// routeConsumer is one mechanism that applies a route, such as the router or DNS.
type routeConsumer struct {
	name      string
	hasTarget bool                                  // its p99 has a performance target
	target    func(context.Context) (string, error) // returns the host that it currently routes to
	took      []time.Duration                       // time from each route proposal until it took effect
}

func routeConsumers(ctx context.Context, iface string) ([]*routeConsumer, error) {
	fromXDS, err := xds(ctx)
	if err != nil {
		return nil, err
	}
	all := []*routeConsumer{
		{name: "router", hasTarget: true, target: func(context.Context) (string, error) { return requestOnce(routerAt) }},
		{name: "xDS", hasTarget: true, target: fromXDS},
		{name: "HAProxy", target: func(context.Context) (string, error) { return requestOnce(haproxyAt) }},
		{name: "DNS", target: lookUp},
	}
	if iface != "" {
		all = append(all, &routeConsumer{name: "virtual IP", target: func(context.Context) (string, error) { return holder(iface) }})
	}
	return all, nil
}

// lookUp queries the agent's DNS server.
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

// holder returns the host that has the virtual IP address, e1 or e2.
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

// xds subscribes to endpoints as Envoy and gRPC clients do. It returns a function that reports
// the host with the highest weight.
func xds(ctx context.Context) (leads func(context.Context) (string, error), err error) {
	conn, err := grpc.NewClient(xdsAt, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { conn.Close() })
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
					host := heaviestEndpoint(&all)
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

func heaviestEndpoint(all *endpointv3.ClusterLoadAssignment) (host string) {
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

// measurePropagation routes all traffic to the two endpoints in turn, and records when each
// consumer applies the change. The time starts when the leader proposes the route, so it
// includes the Raft commit.
func measurePropagation(ctx context.Context, c *localcluster.Cluster, ends []*forestallpb.Resource, planes []*routeConsumer, changes int) error {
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
			if i > 0 { // the first change may have no effect
				p.took = append(p.took, ats[j].Sub(began))
			}
		}
	}
	_, err := redirect(ctx, c, map[string]int32{ends[0].GetId(): 50, ends[1].GetId(): 50})
	return err
}

// redirect sets weights, and returns when the leader proposed them.
func redirect(ctx context.Context, c *localcluster.Cluster, weights map[string]int32) (time.Time, error) {
	r, err := c.StartOperation(ctx, &forestallpb.StartOperationRequest{Group: "flow", Kind: "redirect", Reason: "measured", Weights: weights})
	if err != nil {
		return time.Time{}, err
	}
	op, err := awaitOperation(ctx, c, r.GetOperation().GetId())
	return op.GetEndedAt().AsTime(), err
}

// awaitOperation waits for an operation to end, and returns an error if it failed.
func awaitOperation(ctx context.Context, c *localcluster.Cluster, id string) (op *forestallpb.Operation, err error) {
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

// until polls until the consumer routes to host, and returns the start time of that poll.
// Consumers without a performance target are polled less often, because polling slows the
// others down.
func (p *routeConsumer) until(ctx context.Context, host string) (time.Time, error) {
	every := 5 * time.Millisecond
	if p.hasTarget {
		every = 2 * time.Millisecond
	}
	for {
		began := time.Now()
		at, err := p.target(ctx)
		if err == nil && at == host {
			return began, nil
		}
		if sleep(ctx, every) != nil {
			return time.Time{}, errors.Join(fmt.Errorf("%s routes to %q, expected %s", p.name, at, host), err)
		}
	}
}

// drainResult holds the clients' results while endpoints were drained and stopped.
type drainResult struct {
	moves, requests, failed int
	rate                    float64 // achieved requests per second
	why                     error   // errors of the failed requests
}

// drains runs switchovers while clients send rate requests per second, ten per connection.
func drains(ctx context.Context, c *localcluster.Cluster, moves, rate int) (d drainResult, err error) {
	load, stop := context.WithCancel(ctx)
	const callers, each = 50, 10
	var mu sync.Mutex // guards d
	began := time.Now()
	var all sync.WaitGroup
	all.Go(func() {
		_ = runConcurrently(load, callers, func(ctx context.Context, _ int) error {
			tick := time.NewTicker(time.Second * callers / time.Duration(rate))
			defer tick.Stop()
			for ctx.Err() == nil {
				done, err := requestMany(routerAt, each, tick.C)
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

// move waits for a ready standby and switches one endpoint over to it.
func move(ctx context.Context, c *localcluster.Cluster) error {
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
	_, err = awaitOperation(ctx, c, r.GetOperation().GetId())
	return err
}
