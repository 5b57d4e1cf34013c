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
	"github.com/forestall/forestall/test/smoke/cluster"
)

// instances of each group of the demonstration.
const instances = 5

// gray are the faults that it shows, one after the other, each on another instance:
// all probes pass, and some callers suffer.
var gray = []string{"slow", "errors", "flapping"}

// traffic puts the same gray faults to two groups of five, at the same time: one whose
// router may avoid who does worse, and one that follows its route. Then the first gets a
// release that is slower. It fails unless each sick instance lost most of its work and
// got it back, callers noticed less than half as much as with fixed weights, no operation
// was started, and the release was taken back at its first step.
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
	return b.with(ctx, cluster.Config{Agents: map[string]string{"e1": "east", "e2": "east"}}, func(c *cluster.Cluster) error {
		s := &show{each: *each}
		if err := releases(c); err != nil {
			return err
		}
		for _, balance := range []string{"adaptive", "fixed"} {
			fmt.Fprintf(os.Stderr, "starting %d instances of group %s\n", instances, balance)
			g, err := begin(ctx, c, balance)
			if err != nil {
				return err
			}
			s.groups = append(s.groups, g)
		}
		for _, g := range s.groups {
			if err := g.gather(ctx, c); err != nil {
				return err
			}
		}
		if err := s.play(ctx, c, *rate); err != nil {
			return err
		}
		s.table(os.Stderr)
		if err := draw(*out, s.picture()); err != nil {
			return err
		}
		if err := s.judge(); err != nil {
			return err
		}
		r, err := rollOut(ctx, c, s.groups[0], *rate)
		if err != nil {
			return err
		}
		if err := draw(filepath.Join(filepath.Dir(*out), "release.svg"), r.picture()); err != nil {
			return err
		}
		if err := r.judge(); err != nil {
			return err
		}
		fmt.Fprintln(os.Stderr, "passed: the unhealthy instance lost and regained traffic without an operation, client impact was less than half that with fixed weights, and the slower release stopped at its first step")
		return nil
	})
}

// crowd is a group, what callers saw of it, and what its router did.
type crowd struct {
	id, address string
	members     []*forestallpb.Resource // by id
	operations  map[string]bool         // those before the first fault

	mu      sync.Mutex // guards what follows
	answers []answered
	weights []weighed
	started []string // operations, since the first fault
}

type answered struct {
	at, took time.Duration // at: since the demonstration began
	failed   bool
}

// weighed is which part of its weight each member got.
type weighed struct {
	at    time.Duration
	parts [instances]float64
	why   [instances]string
}

// begin starts a group.
func begin(ctx context.Context, c *cluster.Cluster, balance string) (*crowd, error) {
	ports, err := local.Ports(1)
	if err != nil {
		return nil, err
	}
	g := &crowd{id: balance, address: ports[0], operations: map[string]bool{}}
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

// gather waits until all instances have all of their weight.
func (g *crowd) gather(ctx context.Context, c *cluster.Cluster) error {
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

// show is one run: a time without a fault, then each fault and as long without any, and
// after the last one twice as long, in which all get their weights back.
type show struct {
	each   time.Duration
	groups []*crowd
}

// sick is when the fault of gray with that index lasts.
func (s *show) sick(i int) (from, until time.Duration) {
	return time.Duration(2*i+1) * s.each, time.Duration(2*i+2) * s.each
}

func (s *show) lasts() time.Duration { return time.Duration(2*len(gray)+2) * s.each }

func (s *show) play(ctx context.Context, c *cluster.Cluster, rate int) error {
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, s.lasts())
	var all sync.WaitGroup
	defer all.Wait()
	defer cancel()
	for _, g := range s.groups {
		all.Go(func() { g.call(ctx, began, rate) })
		all.Go(func() { g.watch(ctx, c, began) })
	}
	for i, fault := range gray {
		from, _ := s.sick(i)
		if err := sleep(ctx, time.Until(began.Add(from))); err != nil {
			return err
		}
		for _, g := range s.groups {
			fmt.Fprintf(os.Stderr, "%s: %s\n", g.members[i+1].GetId(), fault)
			if err := harm(ctx, g.members[i+1].GetAddress(), fault, s.each); err != nil {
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

// harm has an instance of the shop begin a fault that ends by itself.
func harm(ctx context.Context, address, fault string, lasts time.Duration) error {
	return request(ctx, http.MethodPost, fmt.Sprintf("http://%s/fault?kind=%s&seconds=%g", address, url.QueryEscape(fault), lasts.Seconds()))
}

// patience is how long a caller waits for an answer.
const patience = 500 * time.Millisecond

// call sends requests on time, whatever became of others.
func (g *crowd) call(ctx context.Context, began time.Time, rate int) {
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
				err := g.ask(context.WithoutCancel(ctx))
				took := time.Since(at)
				g.mu.Lock()
				defer g.mu.Unlock()
				g.answers = append(g.answers, answered{at.Sub(began), took, err != nil})
			})
		}
	}
}

func (g *crowd) ask(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	return get(ctx, g.address)
}

// watch asks the servers, as any user may, which weights are not given.
func (g *crowd) watch(ctx context.Context, c *cluster.Cluster, began time.Time) {
	for ctx.Err() == nil {
		if r, err := c.GetGroup(ctx, &forestallpb.GetGroupRequest{Id: g.id}); err == nil {
			g.note(r, time.Since(began))
		}
		if sleep(ctx, 200*time.Millisecond) != nil {
			return
		}
	}
}

func (g *crowd) note(r *forestallpb.GetGroupResponse, at time.Duration) {
	w := weighed{at: at}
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

// slow is how long an answer takes that its caller notices: usual are 20 to 60 ms.
const slow = 120 * time.Millisecond

// between is what callers saw then: p95, and the percentage that failed or were slow.
func (g *crowd) between(from, until time.Duration) (p95 time.Duration, spoilt float64) {
	var took []time.Duration
	bad := 0
	for _, a := range g.answers {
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

// least is the smallest part of its weight that member i got then, and why.
func (g *crowd) least(i int, from, until time.Duration) (part float64, why string) {
	part = 100
	for _, w := range g.weights {
		if w.at >= from && w.at < until && w.parts[i] < part {
			part, why = w.parts[i], w.why[i]
		}
	}
	return part, why
}

func (s *show) table(to *os.File) {
	w := tabwriter.NewWriter(to, 0, 0, 2, ' ', 0)
	defer w.Flush() //nolint:errcheck // a terminal
	fmt.Fprintf(w, "requests failed or over %s, by fault of one in five\tadaptive weights\tfixed weights\tweight kept\treason\n", slow)
	row := func(name string, from, until time.Duration, kept, why string) {
		_, adaptive := s.groups[0].between(from, until)
		_, fixed := s.groups[1].between(from, until)
		fmt.Fprintf(w, "%s\t%.1f %%\t%.1f %%\t%s\t%s\n", name, adaptive, fixed, kept, why)
	}
	row("well", 0, s.each, "", "")
	for i, fault := range gray {
		from, until := s.sick(i)
		part, why := s.groups[0].least(i+1, from, until)
		row(fault, from, until, fmt.Sprintf("%.0f %%", part), why)
	}
}

// judge says what was not as promised.
func (s *show) judge() error {
	var wrong []error
	for i, fault := range gray {
		from, until := s.sick(i)
		if part, _ := s.groups[0].least(i+1, from, until); part > 50 {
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
