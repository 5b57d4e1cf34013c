package operation

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"pgregory.net/rapid"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
)

var noon = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

const (
	round = 500 * time.Millisecond // interval of the leader's loop and of every agent
	shop  = forestall.GroupID("shop")
)

// world simulates a leader, its log, agents and routers on a fake clock. Agents run each task
// once and keep its result, as agent/act does. A leader change discards the leader's
// observations.
type world struct {
	t             rapid.TB
	s             fsm.State
	index         uint64
	now           time.Time
	began         time.Time // start of the scenario
	v             View
	agents        map[forestall.NodeID]*agent
	procs         map[forestall.ResourceID]*proc
	routers       map[forestall.NodeID]*router
	unready       map[forestall.ResourceID]string // why a resource is not ready
	breakGlass    map[forestall.ResourceID]time.Time
	before        func() // runs between the leader's decision and its proposal
	raced         bool   // a proposal of this round lost a race
	leaderless    bool   // there is no leader
	reconnectIn   int    // rounds until the agents have connected to the new leader
	lossy         func() bool
	waiting       string
	verdict       forestall.Verdict // result of the canary analysis
	acked         uint64            // offset of the single writer's latest acknowledged write
	renewed       time.Time         // time of the latest lease renewal
	unfenceable   string
	failsafe      bool       // the writer continues without servers while it has all peer lease grants
	lastGrantList leaseTerms // terms that the writer reported in its latest renewal
	asked         map[forestall.TaskID]bool
	broken        mutant // the rule that this world breaks
	violation     string // the safety violation that was found, if any
	out           strings.Builder
	rounds        int
	eventful      []int // rounds with log output
}

type agent struct {
	silent  bool // its stream does not reach the leader
	down    bool // the agent is not running
	journal map[forestall.TaskID]forestall.TaskResult
	running map[forestall.TaskID]job
	effects map[forestall.TaskID]int
	bad     map[forestall.TaskVerb]string // error message with which a task fails
	forbids map[forestall.TaskVerb]bool   // the failure is a refusal, so the task had no effect
	slow    map[forestall.TaskVerb]time.Duration

	grantedUntil    time.Time // expiry of its last peer lease grant
	grantsStoppedAt uint64    // it gives no peer lease grants for epochs up to this one
}

type job struct {
	forestall.Task
	done time.Time
}

// proc is one instance of the workload.
type proc struct {
	running, draining bool
	address           string
	needs, cpus       float64 // CPUs needed for all traffic, and CPUs available; 0 if unknown
	// The remaining fields are for single-writer groups.
	at        forestall.Position // replication position; a writer advances it every round
	writes    bool
	epoch     uint64    // epoch in which it writes
	until     time.Time // lease expiry, at which the guardian stops it
	stuck     bool      // the standby has stopped replaying
	stalled   bool      // the leader has noticed that it receives nothing
	unmanaged bool      // released, so no guardian stops it
	grantList leaseTerms

	fenced        bool // activation starts it again
	hidesPosition bool // it stops without reporting its final position
}

type router struct {
	route         forestall.Route
	ignoresRoutes bool
	open          map[forestall.ResourceID]int
	cut           map[forestall.ResourceID]int
	lingers       map[forestall.ResourceID]bool // connections to these resources stay open
}

// single runs a task in a single-writer group, like agent/act with a database driver.
func (w *world) single(t forestall.Task, p *proc, res forestall.TaskResult) forestall.TaskResult {
	bad := func(format string, args ...any) forestall.TaskResult {
		res.Message = fmt.Sprintf(format, args...)
		return res
	}
	switch t.Verb {
	case forestall.VerbProvision:
		p.running, p.at = true, forestall.Position{Timeline: 1, Offset: 1}
	case forestall.VerbActivate, forestall.VerbRestart:
		if t.Role == forestall.RoleStandby {
			p.running = true
			break
		}
		a := w.agents[t.Node]
		if a.silent || a.down || w.leaderless {
			return bad("no lease: no server answers")
		}
		if err := w.s.MayRenew(t.Resource, t.Epoch); err != nil && w.broken != epochForgotten {
			return bad("no lease: %v", err)
		}
		w.renewed = w.now
		if min := t.MinPosition; min.Known() && p.at.Less(min) && w.broken != notReplayed {
			return bad("replayed %s of %s", p.at, min)
		}
		w.promote(t, p)
		res.Position = p.at
	case forestall.VerbPrepare, forestall.VerbWithhold:
	case forestall.VerbDrain:
		if !p.running {
			return bad("it is not running")
		}
		p.draining = true
	case forestall.VerbFence:
		if w.broken == onlyRequested {
			res.OK, res.Empty, res.Position = true, true, p.at
			return res
		}
		if p.writes && p.running && t.How == forestall.FenceGraceful && !p.hidesPosition {
			w.follow(p)
			res.Position = p.at
		}
		p.running, p.writes, p.until, res.Empty = false, false, time.Time{}, true
	case forestall.VerbDeprovision:
		delete(w.procs, t.Resource)
	case forestall.VerbRelease:
		p.unmanaged = true
	default:
		return bad("not simulated: %s", t.Verb)
	}
	res.OK, res.Address, res.Message = true, p.address, string(t.Verb)+" done"
	return res
}

// promote makes p the writer. It fails the test if another resource may still write, or if a
// planned move has lost an acknowledged write.
func (w *world) promote(t forestall.Task, p *proc) {
	for id, other := range w.procs {
		if other != p && other.writes && other.running {
			w.violation = fmt.Sprintf("%s begins to write as epoch %d, and %s writes as epoch %d", t.Resource, t.Epoch, id, other.epoch)
			w.t.Fatalf("%s\n%s", w.violation, w.out.String())
		}
	}
	if op := w.newest(); op.Kind != forestall.Failover && p.at.Offset < w.acked {
		w.violation = fmt.Sprintf("%s loses: %d acknowledged, %s has %s", op.ID, w.acked, t.Resource, p.at)
		w.t.Fatalf("%s", w.violation)
	}
	if !p.writes {
		p.at.Timeline++
	}
	p.running, p.writes, p.draining, p.epoch, p.until = true, true, false, t.Epoch, w.now.Add(w.s.Cluster().LeaseTTL)
	w.acked = p.at.Offset
}

// write runs one round of replication. A writer renews its lease, acknowledges a write and
// replicates it. A writer whose lease has expired is stopped by its guardian.
func (w *world) write() {
	for _, id := range slices.Sorted(maps.Keys(w.procs)) {
		p := w.procs[id]
		if !p.writes || !p.running || p.unmanaged {
			continue
		}
		a := w.agents[w.resource(id).Node]
		if !a.silent && !a.down && !w.leaderless && w.s.MayRenew(id, p.epoch) == nil {
			p.until, w.renewed = w.now.Add(w.s.Cluster().LeaseTTL), w.now
			w.renewGrantList(id, p)
		} else if !a.down && w.hasAllGrants(p) {
			p.until = w.now.Add(w.s.Cluster().LeaseTTL)
		} else if w.broken == fromMemory {
			p.until = w.now.Add(w.s.Cluster().LeaseTTL) // renewed by a deposed leader
		}
		if !p.until.After(w.now) {
			p.running, p.writes = false, false
			continue
		}
		p.at.Offset++
		w.acked = p.at.Offset
		w.follow(p)
	}
}

func (w *world) follow(p *proc) {
	for _, other := range w.procs {
		if other != p && other.running && !other.writes && !other.stuck {
			other.at = p.at
		}
	}
}

func newWorld(t rapid.TB, policy forestall.WriterPolicy) *world {
	w := &world{
		t: t, s: fsm.New(), now: noon, began: noon, agents: map[forestall.NodeID]*agent{}, procs: map[forestall.ResourceID]*proc{},
		routers: map[forestall.NodeID]*router{}, asked: map[forestall.TaskID]bool{}, unready: map[forestall.ResourceID]string{}, breakGlass: map[forestall.ResourceID]time.Time{},
	}
	w.must(fsm.InitCluster{ID: "test", LeaseTTL: 4 * time.Second, Rules: fsm.Newest})
	for _, e := range []forestall.EnvironmentID{"east", "west"} {
		w.must(fsm.PutEnvironment{Environment: forestall.Environment{ID: e, FailureDomain: []string{"r", string(e)}}})
	}
	for i, n := range []forestall.NodeID{"e1", "w1", "w2"} {
		env := forestall.EnvironmentID("west")
		if n[0] == 'e' {
			env = "east"
		}
		w.must(fsm.PutNode{Node: forestall.Node{ID: n, Environment: env, Address: fmt.Sprintf("10.0.0.%d", i+1), Slots: 9, InstanceID: "i-" + string(n), Peer: "10.0.0.1:7600"}})
		w.agents[n] = &agent{
			journal: map[forestall.TaskID]forestall.TaskResult{}, running: map[forestall.TaskID]job{}, effects: map[forestall.TaskID]int{},
			bad: map[forestall.TaskVerb]string{}, forbids: map[forestall.TaskVerb]bool{}, slow: map[forestall.TaskVerb]time.Duration{},
		}
		w.routers[n] = &router{cut: map[forestall.ResourceID]int{}, open: map[forestall.ResourceID]int{}, lingers: map[forestall.ResourceID]bool{}}
	}
	p := forestall.Policy{
		Canary: forestall.Canary{Weight: 10, Soak: forestall.Duration(2 * time.Second)},
		Ramp:   forestall.Ramp{Steps: []int{50, 100}, Soak: forestall.Duration(time.Second)}, DrainTimeout: forestall.Duration(3 * time.Second),
		OnFailure: forestall.OnFailure{Grace: forestall.Duration(3 * time.Second)},
	}
	listen := &forestall.ListenSpec{Address: ":80", Protocol: forestall.ProtocolHTTP}
	if policy == forestall.Single { // enable session migration
		listen.Protocol, listen.PassFile = forestall.ProtocolPostgres, "/etc/pass"
	}
	w.must(fsm.PutGroup{Spec: forestall.GroupSpec{
		Schema: forestall.SchemaGroup, ID: shop, Kind: forestall.Service, Driver: "process", WriterPolicy: policy, Home: "east",
		Process: &forestall.ProcessSpec{Command: []string{"${artifact}"}, Artifact: "v1"},
		Probes:  []forestall.ProbeSpec{{Name: "work", Type: "tcp"}},
		Listen:  listen, Standbys: []forestall.StandbyRule{{Environment: "west", Tier: forestall.Hot}}, Policy: p,
	}})
	w.newLeader()
	w.reconnectIn = 0
	return w
}

// newLeader replaces the leader with one that has only the log, and no reports for a few
// rounds.
func (w *world) newLeader() {
	w.reconnectIn = 3
	w.v = View{
		Since: w.now, Tasks: map[forestall.TaskID]forestall.TaskResult{}, Seen: map[forestall.ResourceID]Observation{},
		Routers: map[forestall.NodeID]forestall.RouterStatus{}, Connected: map[forestall.NodeID]bool{},
	}
}

func (w *world) apply(actor string, c ...fsm.Command) error {
	w.index++
	before := w.s
	next, results, events := w.s.Apply(w.index, fsm.Entry{At: w.now, Requests: []fsm.Request{{Actor: actor, Commands: c}}})
	w.s = next
	for _, e := range events {
		w.logf("%-19s %s", e.Type, e.Message)
	}
	w.checkMonotonic(before)
	return results[0].Err
}

func (w *world) must(c ...fsm.Command) {
	w.t.Helper()
	if err := w.apply("setup", c...); err != nil {
		w.t.Fatalf("refused: %v", err)
	}
}

func (w *world) setSpec(s forestall.GroupSpec) {
	w.t.Helper()
	w.must(fsm.PutGroup{Spec: s})
}

func (w *world) logf(format string, args ...any) {
	w.eventful = append(w.eventful, w.rounds)
	fmt.Fprintf(&w.out, "  %6.1fs  %s\n", w.now.Sub(w.began).Seconds(), strings.TrimRight(fmt.Sprintf(format, args...), " "))
}

func (w *world) group() forestall.Group { g, _ := w.s.Group(shop); return g }

func (w *world) resource(id forestall.ResourceID) forestall.Resource {
	r, _ := w.s.Resource(id)
	return r
}

// newest returns the group's most recently started operation.
func (w *world) newest() forestall.Operation {
	all := w.s.OperationsOf(shop)
	if len(all) == 0 {
		return forestall.Operation{}
	}
	return all[len(all)-1]
}

// step runs one round: agents work, the leader collects reports, and operations advance.
func (w *world) step() {
	w.rounds++
	w.raced = false
	w.now = w.now.Add(round)
	for _, n := range slices.Sorted(maps.Keys(w.agents)) {
		w.work(n)
	}
	w.write()
	if w.leaderless {
		return
	}
	w.collectReports()
	w.assess()
	for _, c := range Fenceable(w.s, shop, w.v.Seen, w.now) {
		w.must(c)
	}
	if w.failsafe {
		w.confirm()
	}
	w.removeLeftovers()
	for _, op := range w.s.RunningOperations() {
		w.advance(op.ID)
	}
	w.invariants()
}

// removeLeftovers removes resources that ended operations left behind, as the leader does.
func (w *world) removeLeftovers() {
	for _, res := range w.s.ResourcesOf(shop) {
		if !IsLeftover(res) {
			continue
		}
		step := RemoveLeftover(w.s, res, w.v, w.now)
		for _, t := range step.Tasks {
			w.sendTask(t)
		}
		if len(step.Commands) > 0 {
			w.must(step.Commands...)
		}
	}
}

// work runs one round of a node's agent and router.
func (w *world) work(n forestall.NodeID) {
	a, r := w.agents[n], w.routers[n]
	if a.down {
		return
	}
	for _, id := range slices.Sorted(maps.Keys(a.running)) {
		if j := a.running[id]; !j.done.After(w.now) && !w.stoppingGrants(a, j) {
			delete(a.running, id)
			a.journal[id] = w.effect(a, j.Task)
		}
	}
	if g := w.group(); !r.ignoresRoutes && !a.silent && g.Route.Version > r.route.Version {
		r.route = g.Route
	}
	for _, e := range r.route.Endpoints {
		switch p := w.procs[e.Resource]; {
		case p == nil || !p.running:
			r.open[e.Resource] = 0
		case e.Weight > 0:
			r.open[e.Resource], r.cut[e.Resource] = e.Weight, 0
		case e.Draining && !e.DrainBy.After(w.now):
			r.cut[e.Resource] += r.open[e.Resource]
			r.open[e.Resource] = 0
		case !r.lingers[e.Resource]:
			r.open[e.Resource] /= 4
		}
	}
}

// effect runs a task, and fails the test if it has run before.
func (w *world) effect(a *agent, t forestall.Task) forestall.TaskResult {
	a.effects[t.ID]++
	if a.effects[t.ID] > 1 {
		w.t.Fatalf("task %s was carried out twice", t.ID)
	}
	res := forestall.TaskResult{ID: t.ID, Done: true, Took: forestall.Duration(round)}
	if bad, ok := a.bad[t.Verb]; ok {
		res.Message, res.Refused = bad, a.forbids[t.Verb]
		return res
	}
	p := w.procs[t.Resource]
	if p == nil {
		p = &proc{address: fmt.Sprintf("10.0.0.9:%d", 8000+len(w.procs))}
		w.procs[t.Resource] = p
	}
	if w.group().Spec.WriterPolicy == forestall.Single {
		return w.single(t, p, res)
	}
	switch t.Verb {
	case forestall.VerbProvision, forestall.VerbRestart:
		p.running = true
	case forestall.VerbActivate:
		if p.running = p.running || p.fenced; !p.running {
			res.Message = "it is not running"
			return res
		}
		p.draining = false
	case forestall.VerbDrain:
		p.draining = true
	case forestall.VerbDeprovision:
		delete(w.procs, t.Resource)
	case forestall.VerbFence:
		p.running, p.fenced, res.Empty = false, true, true
	case forestall.VerbDrill, forestall.VerbRelease:
	}
	res.OK, res.Address, res.Message = true, p.address, string(t.Verb)+" done"
	return res
}

// collectReports updates the leader's view from the connected agents.
func (w *world) collectReports() {
	w.v.LeaseIdle, w.v.Verdict = 0, w.verdict
	for _, r := range w.s.ResourcesOf(shop) {
		if r.Phase != forestall.Fencing || w.s.MayRenew(r.ID, w.group().Epoch) == nil {
			continue
		}
		if w.v.LeaseIdle = w.now.Sub(w.renewed); w.v.Since.After(w.renewed) {
			w.v.LeaseIdle = w.now.Sub(w.v.Since)
		}
	}
	if w.reconnectIn = max(0, w.reconnectIn-1); w.reconnectIn > 0 {
		return
	}
	for _, n := range slices.Sorted(maps.Keys(w.agents)) {
		a := w.agents[n]
		w.v.Connected[n] = !a.silent && !a.down
		if !w.v.Connected[n] || w.lossy != nil && w.lossy() {
			continue
		}
		for id := range w.asked { // agents return results only for tasks that were sent
			if res, ok := a.journal[id]; ok {
				w.v.Tasks[id] = res
			}
		}
		r := w.routers[n]
		st := forestall.RouterStatus{Group: shop, Version: r.route.Version}
		for _, e := range r.route.Endpoints {
			ahead := 0 // sessions that have logged in at the destination
			for _, other := range r.route.Endpoints {
				if e.Weight == 0 && !e.Draining && other.Weight > 0 {
					ahead += r.open[other.Resource]
				}
			}
			st.Endpoints = append(st.Endpoints, forestall.EndpointStatus{Resource: e.Resource, Open: r.open[e.Resource], Cut: r.cut[e.Resource], Held: ahead, Total: 100})
		}
		w.v.Routers[n] = st
		for _, res := range w.s.ResourcesOf(shop) {
			if res.Node == n {
				w.v.Seen[res.ID] = w.observation(res)
			}
		}
	}
}

func (w *world) observation(res forestall.Resource) Observation {
	s := Observation{Running: "no", At: w.now, Why: "not running", Glass: w.breakGlass[res.ID]}
	if p := w.procs[res.ID]; p != nil {
		s.Address = p.address
		if p.running {
			s.Running, s.Ready, s.Why = "yes", w.unready[res.ID] == "", w.unready[res.ID]
		}
		s.Replayed, s.Unfenceable = p.at, w.unfenceable
		if s.Role = forestall.RoleStandby; p.writes {
			s.Role = forestall.RoleWriter
		}
		if final := w.newest().Final; w.broken == notReplayed && final.Known() && !p.writes {
			s.Replayed = final
		}
		s.Received, s.Flush.Stalled = s.Replayed, p.stalled
		for _, e := range w.group().Route.Endpoints {
			if e.Resource == res.ID {
				s.CPU, s.CPUs = min(p.cpus, 0.1+p.needs*float64(e.Weight)/100), p.cpus
			}
		}
	}
	return s
}

// assess updates resource health, like scheduler.Assess.
func (w *world) assess() {
	for _, r := range w.s.ResourcesOf(shop) {
		seen, ok := w.v.Seen[r.ID]
		watched := r.Phase == forestall.Steady || r.Phase == forestall.Draining || r.Phase == forestall.Quarantine || r.Phase == forestall.Baseline
		if !ok || !watched || seen.At != w.now {
			continue
		}
		switch {
		case seen.Running == "no" && r.Health != forestall.HealthFailed && r.Tier != forestall.Cold:
			w.observe(fsm.Transition{Resource: r.ID, Trigger: fsm.TriggerFail, Hard: true, Observers: []forestall.NodeID{r.Node}, Reason: "its process set is gone"})
		case seen.Running == "yes" && r.Health == forestall.HealthFailed && w.now.Sub(r.HealthSince) >= 3*time.Second,
			seen.Running == "yes" && r.Health == forestall.Unknown:
			w.observe(fsm.Transition{Resource: r.ID, Trigger: fsm.TriggerRecover, Health: forestall.Healthy, Reason: "it runs"})
		}
	}
}

// observe proposes a change of a resource's health. It ignores a rejection, which is expected
// during maintenance.
func (w *world) observe(c fsm.Transition) {
	if err := w.apply(fsm.ActorLeader, c); err != nil && !errors.Is(err, forestall.ErrRefused) {
		w.t.Fatalf("observed: %v", err)
	}
}

// advance runs an operation's steps for one round, as the leader does.
func (w *world) advance(id forestall.OperationID) {
	for range 8 {
		op, ok := w.s.Operation(id)
		if !ok || op.State.Final() {
			return
		}
		seen := w.s
		step := Next(w.s, id, w.v, w.now)
		for _, t := range step.Tasks {
			w.sendTask(t)
		}
		if len(step.Commands) == 0 {
			w.logWait(op, step)
			return
		}
		w.waiting = ""
		if w.before != nil {
			w.before()
		}
		if err := w.apply(fsm.ActorLeader, step.Commands...); err != nil {
			if w.s.Index() == seen.Index()+1 {
				w.t.Fatalf("%s in step %q proposed what is refused, and lost no race: %v", op.ID, op.Step, err)
			}
			w.raced = true
			return
		}
	}
	w.t.Fatalf("%s took 8 steps in one round", id)
}

// logWait logs an operation's waiting reason when it changes.
func (w *world) logWait(op forestall.Operation, step Step) {
	if step.Waiting == "" {
		w.t.Fatalf("%s in step %q has no commands and no waiting reason", op.ID, op.Step)
	}
	first, _, _ := strings.Cut(step.Waiting, ": ")
	if key := op.Step + first; key != w.waiting {
		w.waiting = key
		w.logf("%-19s %s: %s", "waits", op.Step, step.Waiting)
	}
}

// sendTask sends a task to its agent, which runs it once.
func (w *world) sendTask(t forestall.Task) {
	if !w.asked[t.ID] {
		w.asked[t.ID] = true
		w.logf("%-19s %s %s of %s, epoch %d", "order", t.ID, t.Verb, t.Resource, t.Epoch)
	}
	a := w.agents[t.Node]
	if !w.v.Connected[t.Node] || w.lossy != nil && w.lossy() {
		return
	}
	if _, done := a.journal[t.ID]; done {
		return
	}
	if _, doing := a.running[t.ID]; !doing {
		begins := w.now
		for _, j := range a.running { // a running fence is not interrupted, so the task waits for it
			if j.Resource == t.Resource && j.Verb == forestall.VerbFence && j.Role == forestall.RoleWriter && j.done.After(begins) {
				begins = j.done
			}
		}
		a.running[t.ID] = job{t, begins.Add(a.slow[t.Verb])}
	}
}

// start begins an operation as the server does.
func (w *world) start(kind forestall.OperationKind, by string, f func(*forestall.Operation)) error {
	op := forestall.Operation{
		ID: forestall.OperationID(fmt.Sprintf("%s-%d", kind, len(w.s.OperationsOf(shop))+1)), Kind: kind, Group: shop,
		State: forestall.Running, Step: FirstStep(kind), RequestedBy: by, Reason: "requested by the test",
	}
	f(&op)
	return w.apply(by, fsm.StartOperation{Operation: op})
}

// runUntilIdle runs rounds until no operation is running, for at most d.
func (w *world) runUntilIdle(d time.Duration) {
	for end := w.now.Add(d); w.now.Before(end) && len(w.s.RunningOperations()) > 0; {
		w.step()
	}
}

// serviceWorld returns a multi-writer world in which shop-1 serves on e1. With standby, shop-2
// is ready on w1.
func serviceWorld(t rapid.TB, standby bool) *world {
	return worldWithPolicy(t, forestall.Multi, standby)
}

func worldWithPolicy(t rapid.TB, policy forestall.WriterPolicy, standby bool) *world {
	w := newWorld(t, policy)
	w.place("shop-1", "e1", "east", "")
	if standby {
		w.place("shop-2", "w1", "west", "shop-1")
	}
	w.out.Reset()
	w.began = w.now
	return w
}

// database returns a world with a PostgreSQL primary shop-1 on e1 and a standby shop-2 on w1.
func database(t rapid.TB) *world {
	w := newWorld(t, forestall.Single)
	spec := w.group().Spec
	spec.Driver, spec.Postgres = "postgres", &forestall.PostgresSpec{}
	w.setSpec(spec)
	w.place("shop-1", "e1", "east", "")
	w.place("shop-2", "w1", "west", "shop-1")
	return w
}

func (w *world) place(id forestall.ResourceID, n forestall.NodeID, env forestall.EnvironmentID, source forestall.ResourceID) {
	w.t.Helper()
	err := w.start(forestall.PreProvision, "setup", func(op *forestall.Operation) {
		op.Source, op.Destination, op.Node, op.Environment, op.Tier = source, id, n, env, forestall.Hot
	})
	if err != nil {
		w.t.Fatal(err)
	}
	w.runUntilIdle(time.Minute)
	if op := w.newest(); op.State != forestall.Succeeded {
		w.t.Fatalf("placing %s: %s %s", id, op.State, op.Error)
	}
}

// checkMonotonic checks the invariants between two consecutive states.
func (w *world) checkMonotonic(before fsm.State) {
	was, ok := before.Group(shop)
	if !ok {
		return
	}
	is, there := w.s.Group(shop)
	switch {
	case !there: // deleted
		return
	case is.Epoch < was.Epoch:
		w.t.Fatalf("epoch fell from %d to %d", was.Epoch, is.Epoch)
	case is.Route.Version != was.Route.Version && is.Route.Version != was.Route.Version+1:
		w.t.Fatalf("route went from version %d to %d", was.Route.Version, is.Route.Version)
	}
	for _, r := range before.ResourcesOf(shop) {
		now, _ := w.s.Resource(r.ID)
		if !r.IsActive() || now.Phase != forestall.Quarantine || is.Deleting || is.Spec.WriterPolicy == forestall.Single {
			continue
		}
		if !slices.ContainsFunc(w.s.ResourcesOf(shop), forestall.Resource.IsActive) {
			w.t.Fatalf("%s went to quarantine before another served", r.ID)
		}
	}
}

// invariants checks the conditions that must hold after every round.
func (w *world) invariants() {
	g := w.group()
	usable := func(id forestall.ResourceID) bool {
		r := w.resource(id)
		return r.IsActive() && r.Health != forestall.HealthFailed
	}
	reaches, exists, weighted := len(g.Route.Endpoints) == 0, false, 0
	for _, e := range g.Route.Endpoints {
		reaches = reaches || e.Weight > 0 && usable(e.Resource)
		if e.Weight > 0 {
			weighted++
		}
		if g.Operation == "" && e.Draining {
			w.t.Fatalf("nothing runs, and %s drains", e.Resource)
		}
	}
	for _, r := range w.s.ResourcesOf(shop) {
		exists = exists || usable(r.ID)
		if r.Claim != "" && r.Claim != g.Operation {
			w.t.Fatalf("%s is claimed by %s, which does not run", r.ID, r.Claim)
		}
		if g.Operation == "" && !slices.Contains([]forestall.Phase{forestall.Steady, forestall.Quarantine, forestall.Retiring}, r.Phase) {
			w.t.Fatalf("nothing runs, and %s was left in phase %s", r.ID, r.Phase)
		}
	}
	// A failed operation may leave an active instance without traffic. So may an operation whose
	// proposal lost a race, until the next round.
	held := g.Spec.WriterPolicy == forestall.Single && g.Operation != "" // routers queue clients while a writer moves
	if !w.raced && !g.Deleting && !held && exists && !reaches && w.newest().State != forestall.FailedOperation {
		w.t.Fatalf("the route %s sends no traffic to a working instance, although one exists\n%s", shares(g.Route), w.out.String())
	}
	if g.Operation == "" && weighted > g.Spec.WithDefaults().Instances {
		w.t.Fatalf("nothing runs, and too many have weight: %s", shares(g.Route))
	}
	op := w.newest()
	if op.State == forestall.Undone && op.Restore != nil && !routing.SameWeights(g.Route, *op.Restore) {
		w.t.Fatalf("%s is undone, but the route was %s and is %s", op.ID, shares(*op.Restore), shares(g.Route))
	}
	if len(op.Steps) > 40 {
		w.t.Fatalf("%s is looping: %d steps", op.ID, len(op.Steps))
	}
}

func shares(r forestall.Route) string {
	var parts []string
	for _, e := range r.Endpoints {
		parts = append(parts, fmt.Sprintf("%s=%d", e.Resource, e.Weight))
	}
	return strings.Join(parts, " ")
}

// summary describes the final state of a scenario, without timestamps.
func (w *world) summary() string {
	g, op := w.group(), w.newest()
	b := &strings.Builder{}
	fmt.Fprintf(b, "  %s %s, escalated %v; epoch %d, route %s\n", op.Kind, op.State, op.Escalated, g.Epoch, shares(g.Route))
	for _, r := range w.s.ResourcesOf(shop) {
		fmt.Fprintf(b, "  %-7s %s/%s/%s%s\n", r.ID, r.Role, r.Health, r.Phase, draining(w.procs[r.ID]))
	}
	return b.String()
}

func draining(p *proc) string {
	if p != nil && p.draining {
		return ", takes no new work"
	}
	return ""
}
