package sim

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
)

// Place is an environment with so many nodes.
type Place struct {
	Environment   forestall.EnvironmentID `json:"environment"`
	Nodes         int                     `json:"nodes"`
	FailureDomain []string                `json:"failure_domain,omitempty"` // default one of its own
	Capacity      int                     `json:"capacity,omitempty"`       // resources; 0: as many as its nodes take
	HourlyCost    forestall.Money         `json:"hourly_cost,omitempty"`    // of one resource
}

// Question is what a group's owner asks: what if this befell it?
type Question struct {
	Spec     forestall.GroupSpec
	Places   []Place
	LeaseTTL time.Duration
	Kinds    []Kind // of fault, as KIND or KIND:NODE, of which fail:NODE is a power cut; empty: all that come alone
	Runs     int    // of each, at another moment and for another while
	Seed     uint64
}

// Answer is what came of one kind of fault, each time alone.
type Answer struct {
	Fault Kind   `json:"fault"`
	Means string `json:"means"`
	Runs  int    `json:"runs"`
	// For how long callers on other hosts had no write acknowledged, in the runs that
	// did not wait for the end of the fault; zero where all did.
	Typical forestall.Duration `json:"typical_pause"` // the median
	Longest forestall.Duration `json:"longest_pause"`
	Moved   int                `json:"moved"`       // runs after which somebody else writes
	Lost    int                `json:"lost_writes"` // acknowledged, of all runs
	// MayLose: somebody took over who need not have had each acknowledged write.
	MayLose bool   `json:"may_lose"`
	Waited  int    `json:"waited"` // runs in which nothing was acknowledged until the fault was over
	Stuck   int    `json:"stuck"`  // runs after which something waits for a person still
	Why     string `json:"why,omitempty"`
	pauses  []time.Duration
	node    int // that it is about; -1: the writer's
}

// ByItself reports whether the group needs neither a person nor the fault's end.
func (a Answer) ByItself() bool { return a.Waited == 0 && a.Stuck == 0 }

// Means is a fault that a Question may ask about, in words.
type Means struct {
	Kind  Kind
	Means string
}

// Alone are all of them.
func Alone() []Means {
	return []Means{
		{MoveByHand, "a person moves the writer"},
		{DiskFills, "the writer's disk fills, as foretold"},
		{WriterKilled, "the writer's process is killed"},
		{WriterStopped, "the writer hangs"},
		{PowerCut, "the writer's host loses power"},
		{HostFrozen, "the writer's host freezes, and goes on"},
		{CutFromServer, "the writer's host cannot reach the servers"},
		{CutFromPeers, "the writer's host cannot reach the other hosts"},
		{Island, "nobody reaches the writer's host"},
		{AgentKilled, "the agent beside the writer is killed, and started again"},
		{LeaderLost, "the leading server is lost"},
		{ServersGone, "all servers are gone"},
	}
}

// What faults do here, where the group is at rest: these times are long enough to
// need an answer.
const (
	quietFor = 45 * time.Second // until the standbys are there, and one was rehearsed
	atLeast  = 20 * time.Second
)

// asked are the faults of q. One that is none of Alone, or about no node of q, is an
// error that wraps forestall.ErrUnknown.
func (q Question) asked() (out []Answer, err error) {
	if len(q.Kinds) == 0 {
		for _, m := range Alone() {
			out = append(out, Answer{Fault: m.Kind, Means: m.Means, Runs: q.Runs, node: -1})
		}
	}
	for _, k := range q.Kinds {
		name, node, about := strings.Cut(string(k), ":")
		if name == "fail" && about {
			name = string(PowerCut)
		}
		i := slices.IndexFunc(Alone(), func(m Means) bool { return string(m.Kind) == name })
		if i < 0 {
			return nil, fmt.Errorf("fault %q: %w", k, forestall.ErrUnknown)
		}
		a := Answer{Fault: k, Means: Alone()[i].Means, Runs: q.Runs, node: -1}
		if about {
			a.Means = fmt.Sprintf("%s befalls %s", name, node)
			if a.node = slices.Index(q.nodes(), node); a.node < 0 {
				return nil, fmt.Errorf("node %q, of %s: %w", node, strings.Join(q.nodes(), ", "), forestall.ErrUnknown)
			}
		}
		out = append(out, a)
	}
	order := func(a Answer) int { return slices.IndexFunc(Alone(), func(m Means) bool { return m.Kind == a.kind() }) }
	slices.SortStableFunc(out, func(a, b Answer) int { return cmp.Compare(order(a), order(b)) })
	return out, nil
}

// nodes are the names of those that q has.
func (q Question) nodes() (all []string) {
	for _, p := range q.Places {
		for i := range p.Nodes {
			all = append(all, string(nodeID(p.Environment, i)))
		}
	}
	return all
}

// kind is what befalls, whomever.
func (a Answer) kind() Kind {
	name, _, about := strings.Cut(string(a.Fault), ":")
	if name == "fail" && about {
		return PowerCut
	}
	return Kind(name)
}

// WhatIf runs the group under each fault. It calls progress before each run. A fault
// or a node that there is not is an error that wraps forestall.ErrUnknown.
func WhatIf(ctx context.Context, q Question, progress func(done, all int)) ([]Answer, error) {
	out, err := q.asked()
	if err != nil {
		return nil, err
	}
	for i := range out {
		a := &out[i]
		for run := range q.Runs {
			if err := ctx.Err(); err != nil {
				return nil, err
			}
			progress(i*q.Runs+run, len(out)*q.Runs)
			if err := a.add(q, q.Seed+uint64(run)); err != nil {
				return nil, err
			}
		}
		slices.Sort(a.pauses)
		if n := len(a.pauses); n > 0 {
			a.Typical, a.Longest = forestall.Duration(a.pauses[n/2]), forestall.Duration(a.pauses[n-1])
		}
	}
	return out, nil
}

// prepare does what the planner only recommends, as an owner would: it buys the
// standbys that the file asks for, and rehearses.
func (b *book) prepare() {
	w := b.w
	for _, rule := range b.spec.Standbys {
		for n := range max(rule.Count, 1) {
			w.after(time.Duration(8+10*n)*time.Second, func() {
				have := 0
				for _, r := range w.state.ResourcesOf(b.id) {
					if r.Environment == rule.Environment && !r.Carries() {
						have++
					}
				}
				if have <= n {
					b.orderIn(forestall.PreProvision, rule.Environment)
				}
			})
		}
	}
	w.after(quietFor-8*time.Second, func() { b.order(forestall.Drill) })
}

// placed is the group of q at rest.
func (q Question) placed(seed uint64, writes time.Duration) (*World, error) {
	w := New(Config{Seed: seed, LeaseTTL: q.LeaseTTL, Specs: []forestall.GroupSpec{q.Spec}, Places: q.Places, Writes: writes})
	w.books[0].prepare()
	if err := w.Run(quietFor + w.upTo(10*time.Second)); err != nil {
		return nil, err
	}
	if w.Stats.Writes == 0 {
		return nil, fmt.Errorf("%s is never placed: %s: %w", q.Spec.ID, w.unsettled(), forestall.ErrRefused)
	}
	return w, nil
}

// add is one run.
func (a *Answer) add(q Question, seed uint64) error {
	w, err := q.placed(seed, 50*time.Millisecond)
	if err != nil {
		return err
	}
	defer w.Close()
	b := w.books[0]
	before, lasts := b.writer(), atLeast+w.upTo(atLeast)
	if a.kind() == AgentKilled {
		lasts = 4 * time.Second // its host starts it again within one
	}
	b.gap, b.ackedAt = 0, w.now
	w.befall(Fault{For: lasts, Kind: a.kind(), Node: a.node})
	if err := w.Run(w.now + atLeast - time.Second); err != nil {
		return err
	}
	waits := w.now-b.ackedAt > atLeast/2
	if waits {
		a.Waited++
		a.Why = cmp.Or(a.Why, b.whyNot())
	}
	if err := w.Run(w.now + 70*time.Second); err != nil {
		return err
	}
	if !waits {
		a.pauses = append(a.pauses, b.gap.Round(10*time.Millisecond))
	}
	if err := w.Settle(settleWithin); err != nil {
		a.Stuck++
		a.Why = cmp.Or(a.Why, w.unsettled())
	}
	a.Lost += w.Stats.Lost
	if b.writer() != before {
		a.Moved++
	}
	a.MayLose = a.MayLose || b.unsure
	return nil
}

// whyNot says why no write is acknowledged.
func (b *book) whyNot() string {
	for _, d := range b.dbs {
		if d.writes && d.acts() && len(d.waiting) > 0 && b.heard(d.node) {
			return fmt.Sprintf("%s writes, and acknowledges nothing until %s follows (postgres.sync_policy)", d.id, d.sync)
		}
	}
	if b.w.leader == nil {
		return "no server answers, and policy.on_control_loss lets no writer go on"
	}
	d, _ := b.w.leader.loop.Decision(b.id)
	return d.Reason
}
