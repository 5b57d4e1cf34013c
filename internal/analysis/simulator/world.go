package simulator

import (
	"cmp"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// noon is when every world begins.
var noon = time.Date(2026, 3, 2, 12, 0, 0, 0, time.UTC)

// Config configures a World.
type Config struct {
	Seed     uint64
	LeaseTTL time.Duration // default 4s
	Specs    []forestall.GroupSpec
	Writes   time.Duration      // interval between writes to each group; default 500ms
	Places   []Place            // default two nodes in east and three in west
	Rules    fsm.FeatureVersion // initial cluster feature version; default: the latest
	Faults   []Fault
	Broken   Rule         // a safety mechanism to disable, if any
	Awake    bool         // simulate idle time instead of skipping it
	Log      func(string) // receives the event log line by line; may be nil

	// Availability makes Run fail if a group stays unavailable although a safe
	// writer is possible. The safety invariants are always checked.
	Availability bool
	// Operator adds an operator who follows recommendations. With Availability, the
	// operator also ends outages manually, accepting data loss if necessary.
	Operator bool
}

// World is a simulated cluster of three servers and some nodes, with database groups
// and their clients. It runs in virtual time and is not safe for concurrent use.
type World struct {
	cfg   Config
	src   *rand.PCG
	rng   *rand.Rand
	now   time.Duration // true time since the beginning
	queue events
	seq   int

	state    fsm.State     // committed
	changed  time.Duration // when the state did, or what befalls the world
	leader   *leader       // who can commit; nil: nobody
	leaders  []*leader     // and who believes to
	term     uint64
	servers  int // that work, of three
	nodes    []*node
	byID     map[forestall.NodeID]*node
	cuts     []cut
	wild     time.Duration // until then messages come late, or not at all
	trouble  time.Duration // the newest that may call for something
	injected time.Duration // when the most recent fault began
	skipped  time.Duration // in which nobody's clock ran
	restless time.Duration // there is nothing to skip before

	asked int     // operations, by people
	books []*book // by group id
	wrong error   // the first thing that must never be
	Stats Stats
	log   *slog.Logger
}

// upTo draws a duration below d.
func (w *World) upTo(d time.Duration) time.Duration {
	return time.Duration(w.rng.Uint64N(uint64(max(d, 1))))
}

// between draws a duration from a to b.
func (w *World) between(a, b time.Duration) time.Duration { return a + w.upTo(b-a) }

func (w *World) chance(percent int) bool { return w.rng.IntN(100) < percent }

// after has do happen d from now.
func (w *World) after(d time.Duration, do func()) { w.push(d, do, false) }

// within has do happen d from now, where nobody cares for it any more by then if all
// is well.
func (w *World) within(d time.Duration, do func()) { w.push(d, do, true) }

func (w *World) push(d time.Duration, do func(), idle bool) {
	w.seq++
	w.queue.push(event{at: w.now + max(d, 0), seq: w.seq, seed: w.rng.Uint64(), do: do, idle: idle})
}

// time is now, as a good clock shows it.
func (w *World) time() time.Time { return noon.Add(w.now) }

// say tells what happens.
func (w *World) say(format string, args ...any) {
	if w.cfg.Log != nil {
		w.cfg.Log(fmt.Sprintf("%9.3fs  %s", w.now.Seconds(), fmt.Sprintf(format, args...)))
	}
}

// never notes that something is what must never be.
func (w *World) never(format string, args ...any) {
	if w.wrong == nil {
		w.wrong = fmt.Errorf("at %s: %s", w.now.Round(time.Millisecond), fmt.Sprintf(format, args...))
		w.say("NEVER: %v", w.wrong)
	}
}

// New returns a World at time zero, before its groups are placed. The caller should
// Close it.
func New(cfg Config) *World {
	cfg.LeaseTTL, cfg.Writes = cmp.Or(cfg.LeaseTTL, 4*time.Second), cmp.Or(cfg.Writes, 500*time.Millisecond)
	src := rand.NewPCG(cfg.Seed, 1)
	w := &World{
		cfg: cfg, src: src, rng: rand.New(src), state: fsm.New(), servers: 3,
		byID: map[forestall.NodeID]*node{}, Stats: newStats(), log: slog.New(slog.DiscardHandler),
	}
	if cfg.Log != nil {
		w.log = slog.New(&handler{w})
	}
	w.must(fsm.InitCluster{ID: "sim", LeaseTTL: cfg.LeaseTTL, Rules: cmp.Or(cfg.Rules, fsm.Newest)})
	if cfg.Places == nil {
		cfg.Places = []Place{{Environment: "east", Nodes: 2}, {Environment: "west", Nodes: 3}}
	}
	for _, p := range cfg.Places {
		e := forestall.Environment{ID: p.Environment, FailureDomain: p.FailureDomain, Capacity: p.Capacity, HourlyCost: p.HourlyCost}
		if e.FailureDomain == nil {
			e.FailureDomain = []string{"r", string(p.Environment)}
		}
		w.must(fsm.PutEnvironment{Environment: e})
		for i := range p.Nodes {
			id := nodeID(p.Environment, i)
			w.nodes = append(w.nodes, newNode(w, id))
			w.byID[id] = w.nodes[len(w.nodes)-1]
			w.must(fsm.PutNode{Node: forestall.Node{
				ID: id, Environment: p.Environment, Address: fmt.Sprintf("10.0.0.%d", len(w.nodes)), Slots: 4, InstanceID: "i-" + string(id), Peer: string(id) + ":7600",
			}})
		}
	}
	for _, s := range cfg.Specs {
		w.must(fsm.PutGroup{Spec: s})
		w.books = append(w.books, newBook(w, s))
	}
	slices.SortFunc(w.books, func(a, b *book) int { return cmp.Compare(a.id, b.id) })
	for _, n := range w.nodes {
		n.start()
		n.ticks.start()
	}
	w.beats("leaders", 250*time.Millisecond, func() bool { w.round(); return true }).start()
	w.beats("dials", time.Second, func() bool {
		if l := w.leader; l != nil && l.until <= w.now {
			l.dial(w.time())
		}
		return true
	}).start()
	w.elect(0)
	for _, t := range cfg.Faults {
		w.after(t.At, func() { w.befall(t) })
	}
	return w
}

func nodeID(e forestall.EnvironmentID, i int) forestall.NodeID {
	return forestall.NodeID(fmt.Sprintf("%s-%d", e, i+1))
}

// Run advances the simulation to the given time. It stops at the first invariant
// violation and returns it.
func (w *World) Run(until time.Duration) error {
	for w.wrong == nil && len(w.queue) > 0 && w.queue[0].at <= until {
		e := w.queue.pop()
		w.now = max(w.now, e.at)
		w.src.Seed(w.cfg.Seed, e.seed)
		w.Stats.Events++
		if b := e.beat; b == nil {
			e.do()
		} else if b.running = b.do(); b.running {
			b.schedule()
		}
		w.rest(until)
	}
	if w.wrong == nil {
		w.now = max(w.now, until)
	}
	w.Stats.Lasted = w.now
	return w.wrong
}

// Close frees the coroutines of unfinished tasks. The World must not be run afterwards.
func (w *World) Close() {
	for _, n := range w.nodes {
		n.abandonTasks()
	}
}

// must commits what makes the world.
func (w *World) must(c ...fsm.Command) {
	if err := w.commit(fsm.Request{Actor: "ann", Commands: c}).Err; err != nil {
		panic(fmt.Sprintf("sim: %v", err))
	}
}

// commit applies one request to the state that all agree on.
func (w *World) commit(r fsm.Request) fsm.Result {
	next, results, happened := w.state.Apply(w.state.Index()+1, fsm.Entry{At: w.time(), Requests: []fsm.Request{r}})
	w.state, w.changed = next, w.now
	if w.cfg.Log != nil {
		for _, e := range happened {
			w.say("  %s: %s", e.Type, e.Message)
		}
	}
	if err := results[0].Err; err != nil {
		w.say("  refused: %v", err)
		w.refused(err.Error())
		return results[0]
	}
	for _, c := range r.Commands {
		w.covers(c)
	}
	return results[0]
}

// refused notes which guard of the state machine said no, if that is what why says.
func (w *World) refused(why string) {
	if _, rest, ok := strings.Cut(why, "guard "); ok {
		name, _, _ := strings.Cut(rest, ":")
		w.Stats.Refused[name]++
	}
}

// cut keeps what from says from to, until it is mended.
type cut struct {
	from, to string // a node, or servers
	until    time.Duration
}

const toServers = "servers"

// reaches reports whether what from says now gets to to.
func (w *World) reaches(from, to string) bool {
	if len(w.cuts) == 0 || from == to {
		return true
	}
	w.cuts = slices.DeleteFunc(w.cuts, func(c cut) bool { return c.until <= w.now })
	return !slices.ContainsFunc(w.cuts, func(c cut) bool { return c.from == from && c.to == to })
}

// send delivers a message that may be lost, come twice, or so late that a lease has
// ended since.
func (w *World) send(from, to string, do func()) {
	if !w.reaches(from, to) {
		return
	}
	delay := w.between(200*time.Microsecond, 5*time.Millisecond)
	if w.now < w.wild {
		switch w.rng.IntN(10) {
		case 0, 1:
			return
		case 2:
			w.after(w.upTo(9*time.Second), do)
		case 3, 4:
			delay = w.upTo(9 * time.Second)
		}
	}
	w.after(delay, do)
}
