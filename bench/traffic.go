package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"text/tabwriter"
	"time"

	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/host/local"
	"github.com/forestall/forestall/internal/localcluster"
)

// instances is the size of each group in the demo.
const instances = 5

// grayFaults are injected one after another, each into a different instance. They affect some
// requests while all probes pass.
var grayFaults = []string{"slow", "errors", "flapping"}

// traffic injects the same gray faults into two groups of five instances, one with adaptive
// load balancing and one with fixed weights. It then rolls a slower release out to the first.
// To pass, each unhealthy instance must lose most of its traffic and regain it, without any
// operation. The client impact must be less than half that with fixed weights, and the release
// must be rolled back at its first step.
func traffic(ctx context.Context, b *bench, args []string) error {
	each := b.Duration("each", 12*time.Second, "duration of each fault, and of the healthy period after it")
	rate := b.Int("rate", 100, "requests per second, to each group")
	out := b.String("out", "bin/traffic.svg", "file for the chart of weights, latency and failures; release.svg is written beside it")
	if err := b.parse(args); err != nil {
		return err
	}
	if *each < time.Second || *rate < 1 || *rate > 1000 {
		return fmt.Errorf("traffic: -each %s -rate %d: use at least 1s, and 1 to 1000", *each, *rate)
	}
	return b.with(ctx, localcluster.Config{Agents: map[string]string{"e1": "east", "e2": "east"}}, func(c *localcluster.Cluster) error {
		s := &trafficDemo{each: *each}
		if err := releases(c); err != nil {
			return err
		}
		for _, balance := range []string{"adaptive", "fixed"} {
			fmt.Fprintf(os.Stderr, "starting %d instances of group %s\n", instances, balance)
			g, err := startTrafficGroup(ctx, c, balance)
			if err != nil {
				return err
			}
			s.groups = append(s.groups, g)
		}
		for _, g := range s.groups {
			if err := g.awaitInstances(ctx, c); err != nil {
				return err
			}
		}
		if err := s.run(ctx, c, *rate); err != nil {
			return err
		}
		s.table(os.Stderr)
		if err := draw(*out, s.svg()); err != nil {
			return err
		}
		if err := s.check(); err != nil {
			return err
		}
		r, err := rollOut(ctx, c, s.groups[0], *rate)
		if err != nil {
			return err
		}
		if err := draw(filepath.Join(filepath.Dir(*out), "release.svg"), r.svg()); err != nil {
			return err
		}
		if err := r.check(); err != nil {
			return err
		}
		fmt.Fprintln(os.Stderr, "passed: the unhealthy instance lost and regained traffic without an operation, client impact was less than half that with fixed weights, and the slower release stopped at its first step")
		return nil
	})
}

// trafficGroup is a group with its clients' results and its router's weights.
type trafficGroup struct {
	id, address string
	members     []*forestallpb.Resource // sorted by ID
	operations  map[string]bool         // IDs of the operations seen so far

	mu        sync.Mutex // guards the fields below
	responses []response
	weights   []weightSample
	started   []string // operations that started after the first fault
}

type response struct {
	at, took time.Duration // at is the time since the demo began
	failed   bool
}

// weightSample holds the percentage of its configured weight that each instance had at one
// time.
type weightSample struct {
	at    time.Duration
	parts [instances]float64
	why   [instances]string
}

// startTrafficGroup starts a group with the given balancing mode.
func startTrafficGroup(ctx context.Context, c *localcluster.Cluster, balance string) (*trafficGroup, error) {
	ports, err := local.Ports(1)
	if err != nil {
		return nil, err
	}
	g := &trafficGroup{id: balance, address: ports[0], operations: map[string]bool{}}
	_, err = c.Apply(ctx, fmt.Sprintf(`schema: forestall.group/v1
id: %s
kind: service
driver: process
writer_policy: multi
home: east
instances: %d
process:
  command: ["${artifact}/shop", serve, --listen, "${address}", --data, "${data}", --source, "${source}"]
  artifact: %s
  ready: {path: /ready, body: ready}
probes:
  - {name: work, type: http, http: {path: /healthz, body: shop ok}}
listen: {address: %q, nodes: [e1], balance: %s}
policy: {autonomy: auto, drill_age: 0s}
`, g.id, instances, release(c, good), g.address, balance))
	return g, err
}

// awaitInstances waits until all instances serve at their full weight.
func (g *trafficGroup) awaitInstances(ctx context.Context, c *localcluster.Cluster) error {
	err := local.Until(ctx, 3*time.Minute, "five instances of "+g.id, func(ctx context.Context) (bool, error) {
		r, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: g.id})
		if err != nil {
			return false, err
		}
		serve := 0
		for _, e := range r.GetGroup().GetRoute().GetEndpoints() {
			if e.GetWeight() > 0 && !e.GetDraining() {
				serve++
			}
		}
		g.members = r.GetGroup().GetResources()
		for _, o := range r.GetOperations() {
			g.operations[o.GetId()] = true
		}
		return serve == instances && len(g.members) == instances && r.GetGroup().GetOperation() == "" && len(r.GetGroup().GetLostWeights()) == 0,
			fmt.Errorf("%d serve: %s", serve, r.GetDecision().GetReason())
	})
	slices.SortFunc(g.members, func(a, b *forestallpb.Resource) int { return strings.Compare(a.GetId(), b.GetId()) })
	return err
}

// trafficDemo is one run. It begins with a healthy period. Each fault is followed by a healthy
// period of the same length, and the last by one twice as long, in which all weights recover.
type trafficDemo struct {
	each   time.Duration
	groups []*trafficGroup
}

// faultPeriod returns the start and end of the ith gray fault.
func (s *trafficDemo) faultPeriod(i int) (from, until time.Duration) {
	return time.Duration(2*i+1) * s.each, time.Duration(2*i+2) * s.each
}

func (s *trafficDemo) lasts() time.Duration { return time.Duration(2*len(grayFaults)+2) * s.each }

func (s *trafficDemo) run(ctx context.Context, c *localcluster.Cluster, rate int) error {
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, s.lasts())
	var all sync.WaitGroup
	defer all.Wait()
	defer cancel()
	for _, g := range s.groups {
		all.Go(func() { g.sendRequests(ctx, began, rate) })
		all.Go(func() { g.watch(ctx, c, began) })
	}
	for i, fault := range grayFaults {
		from, _ := s.faultPeriod(i)
		if err := sleep(ctx, time.Until(began.Add(from))); err != nil {
			return err
		}
		for _, g := range s.groups {
			fmt.Fprintf(os.Stderr, "%s: %s\n", g.members[i+1].GetId(), fault)
			if err := injectFault(ctx, g.members[i+1].GetAddress(), fault, s.each); err != nil {
				return err
			}
		}
	}
	<-ctx.Done()
	if err := ctx.Err(); !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return nil
}

// injectFault starts a fault on a shop instance that ends after lasts.
func injectFault(ctx context.Context, address, fault string, lasts time.Duration) error {
	return request(ctx, http.MethodPost, fmt.Sprintf("http://%s/fault?kind=%s&seconds=%g", address, url.QueryEscape(fault), lasts.Seconds()))
}

// requestTimeout is how long a client waits for a response.
const requestTimeout = 500 * time.Millisecond

// sendRequests sends requests at a fixed rate, without waiting for responses.
func (g *trafficGroup) sendRequests(ctx context.Context, began time.Time, rate int) {
	var calls sync.WaitGroup
	defer calls.Wait()
	tick := time.NewTicker(time.Second / time.Duration(rate))
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case at := <-tick.C:
			calls.Go(func() {
				err := g.request(context.WithoutCancel(ctx))
				took := time.Since(at)
				g.mu.Lock()
				defer g.mu.Unlock()
				g.responses = append(g.responses, response{at.Sub(began), took, err != nil})
			})
		}
	}
}

func (g *trafficGroup) request(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return get(ctx, g.address)
}

// watch polls the API for the weights that adaptive balancing has reduced.
func (g *trafficGroup) watch(ctx context.Context, c *localcluster.Cluster, began time.Time) {
	for ctx.Err() == nil {
		if r, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: g.id}); err == nil {
			g.note(r, time.Since(began))
		}
		if sleep(ctx, 200*time.Millisecond) != nil {
			return
		}
	}
}

func (g *trafficGroup) note(r *forestallpb.GetGroupResponse, at time.Duration) {
	w := weightSample{at: at}
	for i, m := range g.members {
		w.parts[i] = 100
		for _, l := range r.GetGroup().GetLostWeights() {
			if l.GetResource() == m.GetId() {
				w.parts[i], w.why[i] = 100-l.GetPercent(), l.GetWhy()
			}
		}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.weights = append(g.weights, w)
	for _, o := range r.GetOperations() {
		if !g.operations[o.GetId()] {
			g.operations[o.GetId()] = true
			g.started = append(g.started, o.GetKind()+" "+o.GetId())
		}
	}
}

// slow is the latency above which a request counts as affected. Normal latency is 20 to 60 ms.
const slow = 120 * time.Millisecond

// between returns the p95 latency in a period, and the percentage of requests that failed or
// were slow.
func (g *trafficGroup) between(from, until time.Duration) (p95 time.Duration, affected float64) {
	var took []time.Duration
	bad := 0
	for _, a := range g.responses {
		if a.at >= from && a.at < until {
			took = append(took, a.took)
			if a.failed || a.took > slow {
				bad++
			}
		}
	}
	if len(took) == 0 {
		return 0, 0
	}
	slices.Sort(took)
	return took[(len(took)*95+99)/100-1], 100 * float64(bad) / float64(len(took))
}

// lowestWeight returns the lowest weight of instance i in a period, in percent, and the reason
// for it.
func (g *trafficGroup) lowestWeight(i int, from, until time.Duration) (part float64, why string) {
	part = 100
	for _, w := range g.weights {
		if w.at >= from && w.at < until && w.parts[i] < part {
			part, why = w.parts[i], w.why[i]
		}
	}
	return part, why
}

func (s *trafficDemo) table(to *os.File) {
	w := tabwriter.NewWriter(to, 0, 0, 2, ' ', 0)
	defer w.Flush()
	fmt.Fprintf(w, "requests failed or over %s, by fault of one in five\tadaptive weights\tfixed weights\tweight kept\treason\n", slow)
	row := func(name string, from, until time.Duration, kept, why string) {
		_, adaptive := s.groups[0].between(from, until)
		_, fixed := s.groups[1].between(from, until)
		fmt.Fprintf(w, "%s\t%.1f %%\t%.1f %%\t%s\t%s\n", name, adaptive, fixed, kept, why)
	}
	row("well", 0, s.each, "", "")
	for i, fault := range grayFaults {
		from, until := s.faultPeriod(i)
		part, why := s.groups[0].lowestWeight(i+1, from, until)
		row(fault, from, until, fmt.Sprintf("%.0f %%", part), why)
	}
}

// check returns an error for each pass condition that was not met.
func (s *trafficDemo) check() error {
	var wrong []error
	for i, fault := range grayFaults {
		from, until := s.faultPeriod(i)
		if part, _ := s.groups[0].lowestWeight(i+1, from, until); part > 50 {
			wrong = append(wrong, fmt.Errorf("%s: the instance kept %.0f %% of its weight", fault, part))
		}
		_, adaptive := s.groups[0].between(from, until)
		if _, fixed := s.groups[1].between(from, until); adaptive > fixed/2 {
			wrong = append(wrong, fmt.Errorf("%s: %.1f %% of requests were affected with adaptive weights, and %.1f %% with fixed weights", fault, adaptive, fixed))
		}
	}
	if w := s.groups[0].weights; len(w) == 0 || slices.Min(w[len(w)-1].parts[:]) < 50 {
		wrong = append(wrong, errors.New("an instance had regained less than half of its weight at the end"))
	}
	for _, g := range s.groups {
		if len(g.started) > 0 {
			wrong = append(wrong, fmt.Errorf("%s: operations were started: %s", g.id, strings.Join(g.started, ", ")))
		}
	}
	return errors.Join(wrong...)
}
