package sim

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/agent/act"
	"github.com/forestall/forestall/agent/guardian"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/reconcile"
)

// agent is what the agent of a node knows. It does what agent, agent/act and
// agent/lease do, step by step on the world's heap.
type agent struct {
	session  *session
	revision uint64 // of the last assignment
	duty     duty   // by that
	eager    bool   // to report again soon
	jobs     map[forestall.ResourceID]*job
	down     map[forestall.ResourceID]bool // the last order was to stop it
	gone     map[forestall.ResourceID]bool // said so
	journal  map[forestall.TaskID]forestall.TaskResult
	routes   map[forestall.GroupID]forestall.Route // in force
}

// Pace of agents, as in package agent.
const (
	reportEvery = time.Second
	silentFor   = 3 * time.Second
	firstTry    = time.Second
)

// start begins a life of the agent; what it had on disk it has still.
func (n *node) start() {
	was := n.agent
	a := &agent{jobs: map[forestall.ResourceID]*job{}, down: map[forestall.ResourceID]bool{}, gone: map[forestall.ResourceID]bool{}, journal: map[forestall.TaskID]forestall.TaskResult{}, routes: map[forestall.GroupID]forestall.Route{}}
	if was != nil {
		a.revision, a.duty, a.journal = was.revision, was.duty, was.journal
	}
	n.agent = a
	n.process = process{life: n.process.life + 1}
	for _, x := range n.wards {
		x.lease = nil
		if g := x.guarded; g.Holder != "" { // it goes on with what its guardian holds
			x.lease = &held{resource: g.Holder, epoch: g.Epoch, ttl: n.w.cfg.LeaseTTL}
			x.renews.start()
		}
	}
	n.w.after(0, n.tick)
}

func (n *node) stopAgent() {
	if n.session != nil {
		n.session.close()
	}
	for _, j := range n.jobs {
		j.over = true
	}
	n.process.dead = true
}

// tick is the second's round of an agent: it finds the leader, and reports.
func (n *node) tick() {
	if !n.alive(n.process) {
		return
	}
	if n.guard.dead {
		n.reborn(false)
	}
	switch s := n.session; {
	case s == nil:
		n.seeks.start()
	case n.w.now-s.heard > silentFor:
		s.close()
		n.seeks.start()
	default:
		n.report()
	}
}

// seek tries to find the leader until it is found.
func (n *node) seek() bool {
	if n.session == nil && n.alive(n.process) {
		n.connect()
	}
	return n.session == nil && !n.process.dead
}

// awaited: an operation waits for what is seen of a resource here.
func (n *node) awaited() bool {
	return slices.ContainsFunc(n.duty.own, func(r forestall.Resource) bool {
		return r.Claim != "" && (r.Phase == forestall.Steady || r.Phase == forestall.Provisioning)
	})
}

// report is all that an agent says in a second; more often while it is waited for.
func (n *node) report() {
	at := n.w.time()
	s := n.session
	obs, evs := n.say(at)
	routers := n.routed()
	s.up(func(l *leader) { l.reported(s, evs, obs, routers) })
	if life := n.process.life; !n.eager && n.awaited() {
		n.eager = true
		n.w.after(n.w.between(40*time.Millisecond, 200*time.Millisecond), func() {
			if n.process.life == life {
				if n.eager = false; n.session != nil && n.alive(n.process) {
					n.report()
				}
			}
		})
	}
}

// say is what the agent sees at.
func (n *node) say(at time.Time) ([]forestall.Observed, []forestall.Evidence) {
	obs := make([]forestall.Observed, 0, len(n.duty.own))
	evs := make([]forestall.Evidence, 0, 4*len(n.duty.own)+len(n.duty.others))
	for _, r := range n.duty.own {
		var o forestall.Observed
		o, evs = n.look(r, at, evs)
		obs, evs = append(obs, o), n.probe(r, at, evs)
	}
	for _, r := range n.duty.others {
		evs = n.probe(r, at, evs)
	}
	if n.lies > n.w.now {
		obs, evs = n.lie(at, obs, evs)
	}
	return obs, evs
}

// lie adds what no agent should say, and nobody may believe: of others, of the future,
// and what is no number.
func (n *node) lie(at time.Time, obs []forestall.Observed, evs []forestall.Evidence) ([]forestall.Observed, []forestall.Evidence) {
	ttl := forestall.Duration(time.Hour)
	for _, r := range n.duty.own {
		evs = append(evs,
			forestall.Evidence{Resource: r.ID, Signal: "disk.forecast", Cause: forestall.CauseHost, Value: math.NaN(), At: at, TTL: ttl},
			forestall.Evidence{Resource: r.ID, Signal: "stall.level", Cause: forestall.CauseHost, Value: 1e308, At: at, TTL: ttl},
			forestall.Evidence{Resource: r.ID, Signal: "cpu.level", Cause: forestall.CauseHost, Value: 1, At: at.Add(24 * time.Hour), TTL: ttl},
			forestall.Evidence{Resource: r.ID, Signal: "memory.level", Cause: forestall.CauseHost, Value: 1, At: at.Add(-time.Hour), TTL: ttl},
		)
	}
	for _, r := range n.duty.others {
		evs = append(evs, forestall.Evidence{Resource: r.ID, Signal: "process.gone", Cause: forestall.CauseHost, Value: 1, Hard: true, Reason: "gone", At: at, TTL: ttl})
		obs = append(obs, forestall.Observed{Resource: r.ID, Running: "no", ReadyWhy: "gone", Epoch: 1 << 40, At: at})
	}
	return obs, evs
}

// routed is what the router of n says: it goes by the newest route that it took up.
func (n *node) routed() []forestall.RouterStatus {
	var all []forestall.RouterStatus
	for _, route := range n.duty.routes {
		if n.stuck <= n.w.now || n.routes[route.Group].Version == 0 {
			n.routes[route.Group] = route
		}
		at := n.routes[route.Group]
		st := forestall.RouterStatus{Group: route.Group, Version: at.Version}
		for _, e := range at.Endpoints {
			open := 0
			if e.Weight > 0 {
				open = 2
			}
			st.Endpoints = append(st.Endpoints, forestall.EndpointStatus{Resource: e.Resource, Open: open})
		}
		all = append(all, st)
	}
	return all
}

// look is what the driver sees of a database, and what follows from it.
func (n *node) look(r forestall.Resource, at time.Time, evs []forestall.Evidence) (forestall.Observed, []forestall.Evidence) {
	w, x := n.w, n.ward(r.Group)
	d := x.book.db(r.ID)
	o := forestall.Observed{Resource: r.ID, Running: "no", ReadyWhy: "not running", Epoch: x.guarded.Epoch, Address: r.Address, At: at}
	switch {
	case d == nil || !d.runs:
	case d.stopped > w.now:
		o.Running, o.ReadyWhy, o.Address = "unknown", "no answer", d.address()
	default:
		o.Running, o.Address = "yes", d.address()
		end := d.position()
		if op, ok := w.state.Operation(r.Claim); ok && w.cfg.Broken == NotReplayed && op.Final.Known() {
			end = op.Final
		}
		o.Data = &forestall.DataState{Role: forestall.RoleStandby, Received: end, Replayed: end}
		source := d.book.db(d.source)
		switch {
		case d.writes:
			o.Data.Role, o.Ready, o.ReadyWhy = forestall.RoleWriter, true, "writer"
			o.Commits = d.full <= w.now
			waits := d.sync
			o.Data.Waits = &waits
		case d.source == "" && !d.fenced: // made, and nobody writes yet
			o.Ready, o.ReadyWhy = true, "standby of nobody"
		case source == nil:
			o.ReadyWhy = "it follows nobody"
		case !source.acts() || !w.reaches(string(source.node.id), string(n.id)) || !d.book.has(source.point, d.point):
			o.ReadyWhy = "it receives nothing"
		case source.branch != d.branch || source.at > d.at+8:
			o.ReadyWhy = "behind"
		default:
			o.Ready, o.ReadyWhy, o.Data.Source = true, "standby", source.address()
		}
		evs = w.risk(d, at, evs)
	}
	idle := n.jobs[r.ID] == nil && !n.down[r.ID]
	said := n.gone[r.ID]
	n.gone[r.ID] = o.Running == "no" && r.ShouldRun() && idle || said && o.Running != "yes"
	gone := forestall.Evidence{Resource: r.ID, Signal: "process.gone", Cause: forestall.CauseHost, At: at, TTL: forestall.Duration(evidence.TTL)}
	switch {
	case n.gone[r.ID] && r.ShouldRun() && idle && o.Running == "no":
		gone.Value, gone.Hard, gone.Reason = 1, true, "gone"
		evs = append(evs, gone)
	case said && !n.gone[r.ID]:
		gone.Reason = "runs again"
		evs = append(evs, gone)
	}
	return o, evs
}

// probe writes to a writer, or reads from a standby, on a fresh connection.
func (n *node) probe(r forestall.Resource, at time.Time, evs []forestall.Evidence) []forestall.Evidence {
	if r.Address == "" || !r.ShouldRun() {
		return evs
	}
	w, d := n.w, n.w.book(r.Group).reached(r.Address)
	if r.Carries() && d != nil && d.acts() && !d.writes { // of one that receives nothing it is not clear whose fault that is
		return evs
	}
	works := d != nil && d.acts() && (!r.Carries() || d.writes && d.full <= w.now) &&
		w.reaches(string(n.id), string(d.node.id)) && w.reaches(string(d.node.id), string(n.id))
	e := forestall.Evidence{Resource: r.ID, Signal: "probe.work", Cause: forestall.CauseHost, Reason: "works", At: at, TTL: forestall.Duration(evidence.TTL)}
	if !works {
		e.Value, e.Reason = 1, "no answer"
	}
	return append(evs, e)
}

// job is an order that an agent carries out.
type job struct {
	n       *node
	t       forestall.Task
	over    bool
	until   time.Duration // its deadline
	waiting []forestall.Task
}

// submit is act.Runner's Submit: once for each task, one at a time for each
// resource, and a fence waits for nobody.
func (n *node) submit(t forestall.Task) {
	if res, ok := n.journal[t.ID]; ok {
		n.tell(res)
		return
	}
	j := n.jobs[t.Resource]
	same := func(x forestall.Task) bool { return x.ID == t.ID }
	switch {
	case j == nil:
		n.begin(t, nil)
	case same(j.t) || slices.ContainsFunc(j.waiting, same):
	case act.Gives(j.t.Verb, t.Verb):
		j.waiting = slices.Insert(j.waiting, 0, t)
		j.cancel()
	default:
		j.waiting = append(j.waiting, t)
	}
}

func (n *node) begin(t forestall.Task, waiting []forestall.Task) {
	j := &job{n: n, t: t, until: n.w.now + cmp.Or(t.Timeout.D(), time.Hour), waiting: waiting}
	n.jobs[t.Resource] = j
	j.later(n.w.upTo(3*time.Millisecond), j.admit)
}

// later has the job go on after d: in the same life of its agent, when that acts, and
// while it is not cut short.
func (j *job) later(d time.Duration, do func()) {
	n, life := j.n, j.n.process.life
	n.w.after(d, func() {
		switch {
		case j.over || n.process.life != life:
		case !n.alive(n.process):
			j.later(max(n.process.until, n.paused)-n.w.now+n.w.upTo(time.Millisecond), do)
		case n.w.now >= j.until:
			j.fail("timed out")
		default:
			do()
		}
	})
}

// ward is what the job's node knows of its group.
func (j *job) ward() *ward { return j.n.ward(j.t.Group) }

// db is what it is about; nil: it is not there.
func (j *job) db() *database { return j.ward().book.db(j.t.Resource) }

func (j *job) cancel() {
	if d := j.db(); d != nil {
		d.permit = false
	}
	j.fail("superseded")
}

func (j *job) fail(format string, args ...any) {
	j.done(forestall.TaskResult{Message: fmt.Sprintf(format, args...)})
}

func (j *job) refuse(err error) {
	j.done(forestall.TaskResult{Message: err.Error(), Refused: errors.Is(err, forestall.ErrRefused)})
}

func (j *job) done(res forestall.TaskResult) {
	if j.over {
		return
	}
	n := j.n
	j.over = true
	res.ID, res.Done = j.t.ID, true
	n.journal[res.ID] = res
	n.w.say("%s: %s of %s: %t %s", n.id, j.t.Verb, j.t.Resource, res.OK, res.Message)
	switch j.t.Verb {
	case forestall.VerbFence, forestall.VerbDeprovision:
		n.down[j.t.Resource] = n.down[j.t.Resource] || res.OK
	case forestall.VerbProvision, forestall.VerbActivate, forestall.VerbRestart:
		n.down[j.t.Resource] = false
	}
	delete(n.jobs, j.t.Resource)
	if len(j.waiting) > 0 {
		n.begin(j.waiting[0], j.waiting[1:])
	}
	n.tell(res)
}

// tell reports a result, and soon what is seen since.
func (n *node) tell(res forestall.TaskResult) {
	if s := n.session; s != nil {
		s.up(func(l *leader) { l.answered(s, res) })
		n.report()
	}
}

// admit is the first step of every order: its epoch is on disk before it is begun.
func (j *job) admit() {
	n, x := j.n, j.ward()
	err := x.ask(func(g guardian.Group) (guardian.Group, error) {
		if n.w.cfg.Broken == EpochForgotten {
			return g, nil
		}
		return g.Admit(j.t.Epoch, j.t.Glass)
	})
	switch {
	case errors.Is(err, errAway):
		j.later(100*time.Millisecond, j.admit)
	case err != nil:
		j.refuse(err)
	default:
		if j.t.Epoch < x.highest {
			n.w.never("%s begins %s of epoch %d, and has seen %d", n.id, j.t.ID, j.t.Epoch, x.highest)
		}
		x.highest = j.t.Epoch
		j.verb()
	}
}

// held is the lease that a writer has, as agent/lease knows it.
type held struct {
	resource forestall.ResourceID
	epoch    uint64
	ttl      time.Duration
	told     reconcile.Grant
	trying   bool // to renew it
	failed   int
	asking   bool
	round    uint64 // of the promises that were asked for last; 0: none
	members  []forestall.NodeID
	ends     time.Duration
}

// errNotOurs is the leader's refusal. One of the guardian may be otherwise for the
// next request.
var errNotOurs = fmt.Errorf("the leader does not grant it: %w", forestall.ErrRefused)

// inquire asks the leader once whether l stands, and says how that went. An error is
// no answer.
func (x *ward) inquire(l *held, within time.Duration, then func(granted bool, err error)) {
	n, w, life := x.n, x.n.w, x.n.process.life
	var ticket guardian.Ticket
	if err := x.ask(func(g guardian.Group) (guardian.Group, error) { ticket = g.Ticket(); return g, nil }); err != nil {
		w.after(20*time.Millisecond, func() {
			if n.process.life == life {
				then(false, err)
			}
		})
		return
	}
	answered := false
	once := func(granted bool, err error) {
		if answered || n.process.life != life {
			return
		}
		answered = true
		then(granted, err)
	}
	ask := reconcile.Renewal{Group: x.book.id, Resource: l.resource, Epoch: l.epoch, Revision: l.told.Revision}
	w.send(string(n.id), toServers, func() {
		g, ok := w.renew(ask)
		if !ok {
			return
		}
		w.send(toServers, string(n.id), func() {
			switch {
			case answered || !n.alive(n.process):
			case g.TTL == 0:
				once(false, fmt.Errorf("%w: %s", errNotOurs, g.Reason))
			default:
				err := x.ask(func(s guardian.Group) (guardian.Group, error) { return s.Grant(ticket, l.resource, l.epoch, g.TTL) })
				if err == nil {
					l.told, l.ttl = g, g.TTL
				}
				once(err == nil, err)
			}
		})
	})
	w.within(within, func() { once(false, forestall.ErrUnavailable) })
}

// hold has the job go on when its resource holds the order's epoch.
func (j *job) hold(then func()) {
	n, x := j.n, j.ward()
	l := &held{resource: j.t.Resource, epoch: j.t.Epoch}
	if old := x.lease; old != nil && old.epoch == l.epoch {
		l.told, l.round, l.members, l.ends = old.told, old.round, old.members, old.ends
	}
	x.inquire(l, firstTry, func(granted bool, err error) {
		switch {
		case j.over:
		case granted:
			x.lease = l
			x.renews.start()
			then()
		case errors.Is(err, errNotOurs), errors.Is(err, guardian.ErrBurned), errors.Is(err, forestall.ErrStaleEpoch):
			j.refuse(fmt.Errorf("hold the lease: %w", err))
		default:
			j.later(n.w.between(20*time.Millisecond, 250*time.Millisecond), func() { j.hold(then) })
		}
	})
}

// keep has the lease renewed for as long as it is held.
func (x *ward) keep() bool {
	if x.lease != nil && !x.lease.trying {
		x.renew(x.lease)
	}
	return x.lease != nil
}

func (x *ward) renew(l *held) {
	n, w, life := x.n, x.n.w, x.n.process.life
	l.trying = true
	again := func(d time.Duration) {
		w.after(d, func() {
			if x.lease == l && n.process.life == life {
				x.renew(l)
			}
		})
	}
	if !n.alive(n.process) {
		if !n.process.dead {
			again(max(n.process.until, n.paused) - w.now + time.Millisecond)
		}
		return
	}
	if g := x.guarded.Look(n.clock()); n.alive(n.guard) && (g.Holder != l.resource || g.Epoch != l.epoch) {
		x.lease = nil // its guardian ended it
		return
	}
	sent := w.now
	x.inquire(l, max(l.ttl/6, 20*time.Millisecond), func(granted bool, err error) {
		switch {
		case x.lease != l:
		case granted:
			l.failed, l.trying = 0, false
			if sent+l.ttl >= l.ends {
				x.acquit(l)
			}
		case errors.Is(err, guardian.ErrBurned), errors.Is(err, forestall.ErrStaleEpoch):
			x.lease = nil
		case errors.Is(err, errNotOurs):
			w.say("%s: %s is refused its lease: %v", n.id, l.resource, err)
			x.lease = nil
			x.revoke(l.epoch, func(error) { x.acquit(l) })
		default:
			l.failed++
			x.goOn(l)
			again(min(20*time.Millisecond<<min(l.failed, 4), 250*time.Millisecond))
		}
	})
}

// revoke burns epoch, and says when its holder was seen stopped.
func (x *ward) revoke(epoch uint64, then func(error)) {
	n := x.n
	err := x.ask(func(g guardian.Group) (guardian.Group, error) {
		return g.Revoke(epoch), nil
	})
	if err != nil {
		then(err)
		return
	}
	life := n.process.life
	var wait func()
	wait = func() {
		switch {
		case n.process.life != life || n.process.dead:
		case x.guarded.Stopping == "" && n.alive(n.guard):
			then(nil)
		default:
			n.w.after(5*time.Millisecond, wait)
		}
	}
	wait()
}

// goOn extends a lease that no server renews, where all others promise not to take
// over (docs/adr/0090).
func (x *ward) goOn(l *held) {
	n, w := x.n, x.n.w
	if l.asking || l.told.OnControlLoss != forestall.Failsafe && l.told.OnControlLoss != forestall.KeepWriting {
		return
	}
	var ticket guardian.Ticket
	if x.ask(func(g guardian.Group) (guardian.Group, error) { ticket = g.Ticket(); return g, nil }) != nil {
		return
	}
	ttl := l.ttl
	grant := func() {
		err := x.ask(func(g guardian.Group) (guardian.Group, error) { return g.Grant(ticket, l.resource, l.epoch, ttl) })
		if l.asking = false; err == nil && l.failed%8 == 1 {
			w.say("%s: no server answers, and %s goes on", n.id, l.resource)
		}
	}
	members := map[forestall.NodeID]bool{}
	for _, m := range l.told.Members {
		members[m.Node] = false
	}
	if l.told.OnControlLoss == forestall.KeepWriting || len(members) == 0 {
		grant()
		return
	}
	l.asking = true
	l.round, l.members, l.ends = w.rng.Uint64()>>1+1, slices.Sorted(maps.Keys(members)), w.now+ttl
	round, left := l.round, len(members)
	over := false
	w.within(ttl/3, func() {
		if !over {
			over, l.asking = true, false
		}
	})
	for _, id := range l.members {
		m := w.node(id)
		w.send(string(n.id), string(id), func() {
			if !m.alive(m.process) {
				return
			}
			err := m.ward(x.book.id).ask(func(g guardian.Group) (guardian.Group, error) {
				next, err := g.Promise(l.epoch, ttl, round)
				if err == nil && w.cfg.Broken == NotBinding {
					return g, nil
				}
				return next, err
			})
			if err != nil {
				return
			}
			w.send(string(id), string(n.id), func() {
				if members[id] || over {
					return
				}
				members[id] = true
				if left--; left == 0 && x.lease == l && n.alive(n.process) {
					over = true
					grant()
				}
			})
		})
	}
}

// acquit gives promises back.
func (x *ward) acquit(l *held) {
	round := l.round
	for _, id := range l.members {
		m := x.n.w.node(id)
		x.n.w.send(string(x.n.id), string(id), func() {
			if m.alive(m.process) {
				_ = m.ward(x.book.id).ask(func(g guardian.Group) (guardian.Group, error) { return g.Acquit(round), nil }) // it ends by itself
			}
		})
	}
	l.round, l.members, l.ends = 0, nil, 0
}

func (w *World) node(id forestall.NodeID) *node { return w.byID[id] }
