//go:build linux

package demo

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
)

const (
	protectedGroup = "shop"
	twinGroup      = "twin"

	leakDuration = 55 * time.Second // from the start of the leak to the crash
	interval     = 5 * time.Second  // undisturbed load before each fault, and at the end
	stepTimeout  = leakDuration + 30*time.Second
)

// demo is one run.
type demo struct {
	cluster
	out        io.Writer
	began      time.Time
	shop, twin *service
}

// report is the result of a run.
type report interface{ draw(io.Writer) }

// run starts a cluster, goes through the steps and prints a line for each. The cluster's files are
// kept if a step fails.
func run(ctx context.Context, out io.Writer, steps func(*demo, context.Context) (report, error)) (r report, err error) {
	self, err := os.Executable()
	if err != nil {
		return r, err
	}
	bin := filepath.Dir(self)
	if _, err := os.Stat(shopProgram(bin)); err != nil {
		return r, fmt.Errorf("the example service is missing: %w; run `make build`, or use an installed package", err)
	}
	dir, err := os.MkdirTemp("", "forestall-demo-")
	if err != nil {
		return r, err
	}
	d := &demo{out: out, began: time.Now()}
	fmt.Fprintln(out, "Starting 3 servers and 4 hosts on this machine, in the environments east and west.")
	var link string
	if d.cluster, err = startCluster(ctx, bin, dir); err == nil {
		link, _, err = d.SignInLink(ctx)
	}
	if err == nil {
		fmt.Fprintf(out, "Web UI: %s\n", link)
		r, err = steps(d, ctx)
	}
	d.Down()
	if err != nil && ctx.Err() == nil {
		// The error is not wrapped, because the CLI would give advice about the user's own cluster.
		return r, fmt.Errorf("%v; logs are in %s", err, dir)
	}
	return r, cmp.Or(ctx.Err(), os.RemoveAll(dir))
}

// step prints one line with the time since the start.
func (d *demo) step(format string, args ...any) {
	seconds := int(time.Since(d.began).Seconds())
	fmt.Fprintf(d.out, "%d:%02d  %s\n", seconds/60, seconds%60, fmt.Sprintf(format, args...))
}

// startBoth starts the two groups and their clients.
func (d *demo) startBoth(ctx context.Context, template string, newPace func() pace) (stopClients func(), err error) {
	if d.shop, err = d.startService(ctx, template, protectedGroup, forestall.Auto); err != nil {
		return nil, err
	}
	if d.twin, err = d.startService(ctx, template, twinGroup, forestall.Recommend); err != nil {
		return nil, err
	}
	loading, cancel := context.WithCancel(ctx)
	var clients sync.WaitGroup
	for _, s := range []*service{d.shop, d.twin} {
		clients.Go(func() { s.run(loading, s.url, newPace()) })
	}
	return func() { cancel(); clients.Wait() }, nil
}

// faults lets both groups leak memory, and then kills a host.
func (d *demo) faults(ctx context.Context) (report, error) {
	fmt.Fprintf(d.out, "All timers are the defaults, except that each step of a traffic shift takes %.0f s instead of 30 or 60 s.\n\n", soak.Seconds())
	stopClients, err := d.startBoth(ctx, groupTemplate, steady)
	if err != nil {
		return nil, err
	}
	defer stopClients()
	d.step("Two web services in east get %d requests per second each. Forestall protects %s, but not %s.", requestsPerSecond, protectedGroup, twinGroup)

	destination, lead, err := d.predictedMove(ctx)
	if err != nil {
		return nil, err
	}
	lost, outage, err := d.failover(ctx, destination.GetNode())
	if err != nil {
		return nil, err
	}
	stopClients()
	r := result{LeadTime: lead.Seconds(), Failover: outage.Seconds(), Protected: d.shop.split(lost), Twin: d.twin.split(lost)}
	if r.Protected.Leak.Failed > 0 {
		return r, fmt.Errorf("%s requests to %s failed although it moved in time", r.Protected.Leak, protectedGroup)
	}
	return r, nil
}

// predictedMove starts both leaks and follows the protected group's move until the twin crashes.
// It returns the new active instance, and how long before the crash it had all the traffic.
func (d *demo) predictedMove(ctx context.Context) (standby *forestallpb.Resource, lead time.Duration, err error) {
	if err := cmp.Or(pause(ctx), d.leak(ctx, d.shop.first, leakDuration), d.leak(ctx, d.twin.first, leakDuration)); err != nil {
		return nil, 0, err
	}
	d.step("Both start to leak memory.")

	threshold := forestall.GroupSpec{}.WithDefaults().Policy.PreProvision
	var score *forestallpb.FailureScore
	if err := d.await(ctx, "prediction", protectedGroup, func(g *forestallpb.GetGroupResponse) bool {
		score = find(g.GetGroup().GetScores(), func(s *forestallpb.FailureScore) bool { return s.GetResource() == d.shop.first.GetId() })
		return score.GetPercent() >= float64(threshold) && score.GetToFailure() != nil
	}); err != nil {
		return nil, 0, err
	}
	d.step("Forestall predicts that %s will run out of memory in %.0f s. Its Failure Score is %.0f.",
		protectedGroup, score.GetToFailure().GetMedian().AsDuration().Seconds(), score.GetPercent())

	if err := d.await(ctx, "standby", protectedGroup, func(g *forestallpb.GetGroupResponse) bool {
		standby = find(g.GetGroup().GetResources(), func(r *forestallpb.Resource) bool { return r.GetId() != d.shop.first.GetId() && r.GetReadyAt() != nil })
		return standby != nil
	}); err != nil {
		return nil, 0, err
	}
	d.step("Forestall has provisioned a standby on %s, and checked that it is ready.", standby.GetNode())

	if err := d.await(ctx, "start of the switchover", protectedGroup, func(g *forestallpb.GetGroupResponse) bool {
		return slices.ContainsFunc(g.GetOperations(), func(o *forestallpb.Operation) bool { return o.GetKind() == string(forestall.Switchover) })
	}); err != nil {
		return nil, 0, err
	}
	d.step("The score keeps rising, so Forestall shifts the traffic in steps.")

	move, err := d.awaitOperation(ctx, forestall.Switchover)
	if err != nil {
		return nil, 0, err
	}
	d.step("All traffic of %s goes to %s.", protectedGroup, standby.GetNode())

	if err := d.await(ctx, "crash of "+twinGroup, twinGroup, func(g *forestallpb.GetGroupResponse) bool {
		return slices.ContainsFunc(g.GetGroup().GetResources(), isFailed)
	}); err != nil {
		return nil, 0, err
	}
	if lead = d.twin.lastResponse().Sub(move.GetEndedAt().AsTime()); lead <= 0 {
		return nil, 0, fmt.Errorf("%s moved only after %s had crashed", protectedGroup, twinGroup)
	}
	d.step("%s runs out of memory and crashes. %s keeps serving.", twinGroup, protectedGroup)
	return standby, lead, nil
}

// failover kills a host and waits until the protected group serves again. It returns the time of
// the loss, and how long the clients got no response.
func (d *demo) failover(ctx context.Context, node string) (lost time.Time, outage time.Duration, err error) {
	if err := pause(ctx); err != nil {
		return lost, 0, err
	}
	lost = time.Now()
	d.killHost(node)
	dead := time.Now()
	d.step("Host %s is lost without warning: its agent and %s are killed.", node, protectedGroup)

	if _, err := d.awaitOperation(ctx, forestall.Failover); err != nil {
		return lost, 0, err
	}
	active, err := d.UntilServing(ctx, stepTimeout, protectedGroup)
	if err != nil {
		return lost, 0, err
	}
	if err := local.Until(ctx, stepTimeout, "response after the failover", func(context.Context) (bool, error) {
		at, ok := d.shop.firstResponse(dead)
		outage = at.Sub(lost)
		return ok, nil
	}); err != nil {
		return lost, 0, err
	}
	d.step("Forestall has confirmed the failure and failed over. %s serves from %s.", protectedGroup, active.GetNode())
	return lost, outage, pause(ctx)
}

// awaitOperation waits until an operation of the protected group has succeeded.
func (d *demo) awaitOperation(ctx context.Context, kind forestall.OperationKind) (op *forestallpb.Operation, err error) {
	err = d.await(ctx, string(kind), protectedGroup, func(g *forestallpb.GetGroupResponse) bool {
		op = find(g.GetOperations(), func(o *forestallpb.Operation) bool {
			return o.GetKind() == string(kind) && o.GetState() == string(forestall.Succeeded)
		})
		return op != nil
	})
	return op, err
}

func isFailed(r *forestallpb.Resource) bool { return r.GetState() == string(forestall.Failed) }

// find returns the first element that matches, or nil.
func find[T any](all []*T, matches func(*T) bool) *T {
	if i := slices.IndexFunc(all, matches); i >= 0 {
		return all[i]
	}
	return nil
}

func pause(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(interval):
		return nil
	}
}
