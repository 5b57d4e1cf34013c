package simulator

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/probes"
	"github.com/forestall/forestall/server/evidence"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/lease"
	"github.com/forestall/forestall/server/reconcile"
)

// leader is a server that leads, or believes so: what server wires around
// reconcile.Loop, on the world's heap.
type leader struct {
	w        *World
	term     uint64
	state    fsm.State     // as far as it knows
	deposed  bool          // nothing that it proposes is committed
	over     bool          // it knows
	until    time.Duration // its process is stopped until then
	doubt    time.Duration // its disk fails until then: what it proposes may be committed, and may not
	loop     *reconcile.Loop
	seen     *evidence.Store
	leases   *lease.Clock
	sessions map[forestall.NodeID]*session
	assigner reconcile.Assigner
	losses   evidence.Losses
	assigned uint64
	soon     bool // a round is to come before the next tick
}

// session is the stream between an agent and its leader: in order, and nothing lost
// while it stands.
type session struct {
	n       *node
	l       *leader
	life    int
	heard   time.Duration // when the agent was answered last
	closed  bool
	out, in time.Duration // when the newest message arrives, each way
	said    map[forestall.ResourceID]told
	routes  map[forestall.GroupID]uint64

	assigned reconcile.Assignment // as it was sent last
	sent     map[forestall.TaskID]time.Duration
	spoken   map[forestall.TaskID]bool
}

// told is what of an observation lets an operation go on, as package server has it.
type told struct {
	running  string
	ready    bool
	replayed forestall.Position
}

// duty is an assignment as the agent reads it.
type duty struct {
	own, others []forestall.Resource // that it runs, and that it only probes
	routes      []forestall.Route
	probes      map[forestall.ResourceID][]forestall.ProbeSpec
}

func dutyOf(as reconcile.Assignment, node forestall.NodeID) duty {
	d := duty{probes: map[forestall.ResourceID][]forestall.ProbeSpec{}}
	for _, r := range as.Resources {
		d.probes[r.Resource.ID] = probes.Select(r.Spec.WithDefaults(), r.Resource, r.Resource.Node == node)
		if r.Resource.Node == node {
			d.own = append(d.own, r.Resource)
		} else {
			d.others = append(d.others, r.Resource)
		}
	}
	for _, g := range slices.Concat(as.Common.Groups, as.Groups) {
		if g.Route != nil {
			d.routes = append(d.routes, *g.Route)
		}
	}
	return d
}

// elect has a server lead after d, where there are two of three.
func (w *World) elect(d time.Duration) {
	w.after(d, func() {
		if w.leader != nil || w.servers < 2 {
			return
		}
		w.term++
		w.Stats.Leaders++
		seen, err := evidence.NewStore(prometheus.NewRegistry())
		if err != nil {
			panic(err)
		}
		l := &leader{w: w, term: w.term, state: w.state, seen: seen, leases: lease.New(w.cfg.LeaseTTL, w.time()), sessions: map[forestall.NodeID]*session{}}
		l.loop = reconcile.New(reconcile.Config{
			Term: w.term, Since: w.time(), Propose: l.propose, State: func() fsm.State { return l.state }, Seen: seen, Leases: l.leases,
			Agents: l, Listener: l, Log: w.log,
		})
		w.leader, w.leaders, w.changed = l, append(w.leaders, l), w.now
		w.say("leader elected for term %d", w.term)
		l.round()
	})
}

// round is one of each server that believes to lead.
func (w *World) round() {
	w.leaders = slices.DeleteFunc(w.leaders, func(l *leader) bool { return l.over })
	for _, l := range w.leaders {
		l.round()
	}
}

func (l *leader) round() {
	if l.over || l.until > l.w.now {
		return
	}
	l.w.Stats.Rounds++
	l.loop.Step(context.Background(), l.w.time())
	for _, op := range l.state.RunningOperations() {
		l.w.refused(l.seen.Waiting(op.ID))
	}
}

// wake has a round come at once.
func (l *leader) wake() {
	if l.soon {
		return
	}
	l.soon = true
	l.w.after(time.Millisecond, func() { l.soon = false; l.round() })
}

// propose commits, where this is the leader still.
func (l *leader) propose(_ context.Context, r fsm.Request) (fsm.Result, error) {
	if l.deposed || l.w.servers < 2 {
		return fsm.Result{}, fmt.Errorf("leadership lost: %w", forestall.ErrUnavailable)
	}
	if l.doubt > l.w.now {
		if l.w.chance(50) {
			l.w.commit(r)
			l.state = l.w.state
		}
		return fsm.Result{}, fmt.Errorf("commit outcome unknown: %w", forestall.ErrUnavailable)
	}
	res := l.w.commit(r)
	l.state = l.w.state
	return res, nil
}

// depose ends what the leader can commit. It goes on for d with what it knew.
func (w *World) depose(d time.Duration) {
	l := w.leader
	if l == nil {
		return
	}
	w.leader, l.deposed = nil, true
	w.after(d, func() {
		l.over = true
		for _, n := range w.nodes {
			if s := l.sessions[n.id]; s != nil {
				s.close()
			}
		}
	})
	w.elect(w.between(300*time.Millisecond, 3*time.Second))
}

// renew answers a writer, after a quorum confirmed who leads.
func (w *World) renew(ask reconcile.Renewal) (reconcile.Grant, bool) {
	l := w.leader
	if l == nil || w.servers < 2 || l.until > w.now {
		return reconcile.Grant{}, false
	}
	return reconcile.Renew(w.state, l.leases, ask, w.time()), true
}

// connect finds the leader.
func (n *node) connect() {
	w, l := n.w, n.w.leader
	if l == nil || l.until > w.now || !w.reaches(string(n.id), toServers) || !w.reaches(toServers, string(n.id)) {
		return
	}
	s := &session{n: n, l: l, life: n.process.life, heard: w.now, said: map[forestall.ResourceID]told{}, routes: map[forestall.GroupID]uint64{}, sent: map[forestall.TaskID]time.Duration{}, spoken: map[forestall.TaskID]bool{}}
	n.session = s
	s.up(func(l *leader) {
		if old := l.sessions[n.id]; old != nil {
			old.close()
		}
		l.sessions[n.id], l.assigned = s, 0
		l.seen.Connected(n.id, true, w.time())
		w.changed = w.now
		l.wake()
	})
}

// close ends the stream for both; whoever is cut off notices later.
func (s *session) close() {
	if s.closed {
		return
	}
	s.closed = true
	if s.n.session == s {
		s.n.session = nil
	}
	l := s.l
	if l.sessions[s.n.id] == s {
		delete(l.sessions, s.n.id)
		l.seen.Connected(s.n.id, false, l.w.time())
		l.w.changed = l.w.now
	}
}

// up and down deliver in order; what is cut off waits for the way to be mended.
func (s *session) up(do func(*leader)) {
	s.carry(string(s.n.id), toServers, &s.out, func() bool { return !s.l.over && s.l.until <= s.l.w.now }, func() { do(s.l) })
}

func (s *session) down(do func()) {
	s.carry(toServers, string(s.n.id), &s.in, func() bool { return s.n.alive(s.n.process) && s.n.process.life == s.life }, do)
}

func (s *session) carry(from, to string, tail *time.Duration, acts func() bool, do func()) {
	w := s.l.w
	at := max(*tail, w.now+w.between(200*time.Microsecond, 4*time.Millisecond))
	if w.now < w.wild && w.chance(5) {
		at += w.upTo(2 * time.Second)
	}
	*tail = at
	var arrive func()
	arrive = func() {
		switch {
		case s.closed:
		case !w.reaches(from, to) || !acts():
			w.after(200*time.Millisecond, arrive)
		default:
			do()
		}
	}
	w.after(at-w.now, arrive)
}

func (l *leader) reported(s *session, evs []forestall.Evidence, obs []forestall.Observed, routers []forestall.RouterStatus) {
	l.seen.Report(s.n.id, l.w.time(), evs, obs, routers)
	s.n.spoke = l.w.now
	if l.w.reaches(toServers, string(s.n.id)) {
		s.heard = l.w.now
	}
	if l.hears(s, obs, routers) || slices.ContainsFunc(evs, func(e forestall.Evidence) bool { return e.Hard }) {
		l.wake()
	}
}

// hears reports whether this is news to an operation.
func (l *leader) hears(s *session, obs []forestall.Observed, routers []forestall.RouterStatus) (news bool) {
	for _, st := range routers {
		news = news || s.routes[st.Group] != st.Version
		s.routes[st.Group] = st.Version
	}
	for _, o := range obs {
		now := told{running: o.Running, ready: o.Ready}
		if o.Data != nil {
			now.replayed = o.Data.Replayed
		}
		if was, ok := s.said[o.Resource]; ok && was == now {
			continue
		}
		s.said[o.Resource] = now
		r, _ := l.state.Resource(o.Resource)
		g, _ := l.state.Group(r.Group)
		news = news || g.Operation != ""
	}
	return news
}

func (l *leader) answered(s *session, res forestall.TaskResult) {
	s.spoken[res.ID] = true
	l.seen.TaskResult(s.n.id, res)
	l.wake()
}

// Connected implements reconcile.Agents.
func (l *leader) Connected(id forestall.NodeID) bool { return l.sessions[id] != nil }

// Assign implements reconcile.Agents.
func (l *leader) Assign(s fsm.State) {
	if probersChanged := l.assigner.SetLost(l.losses.Nodes(l.seen, s, l.w.time())); s.Index() == l.assigned && !probersChanged {
		return
	}
	l.assigned = s.Index()
	all := l.assigner.Assign(s)
	for _, n := range l.w.nodes {
		to, next := l.sessions[n.id], all[n.id]
		if to == nil || next.Equal(to.assigned) {
			continue
		}
		to.assigned = next
		to.down(func() {
			if s.Index() >= n.revision {
				n.revision, n.duty = s.Index(), dutyOf(next, n.id)
				maps.DeleteFunc(n.verdicts, func(c check, _ verdict) bool { return len(n.duty.probes[c.resource]) == 0 })
			}
		})
	}
}

// Order implements reconcile.Agents: it is sent again while the agent says nothing.
func (l *leader) Order(_ fsm.State, t forestall.Task, _ time.Time) {
	s := l.sessions[t.Node]
	if s == nil {
		return
	}
	if at, ok := s.sent[t.ID]; ok && (s.spoken[t.ID] || l.w.now-at < 5*time.Second) {
		return
	}
	s.sent[t.ID] = l.w.now
	s.down(func() { s.n.submit(t) })
}

// Peers implements reconcile.Agents.
func (l *leader) Peers() map[forestall.NodeID]string {
	all := map[forestall.NodeID]string{}
	for id := range l.sessions {
		all[id] = string(id) + ":7600"
	}
	return all
}

// Decided implements reconcile.Listener.
func (l *leader) Decided(d forestall.Decision) {
	if l.w.cfg.Operator {
		l.w.after(operatorDelay, l.w.book(d.Group).follow)
	}
	for _, g := range d.Guards {
		l.w.Stats.Guards[fmt.Sprintf("%s %t", g.Name, g.OK)]++
	}
}

// Ended implements reconcile.Listener.
func (l *leader) Ended(op forestall.Operation) {
	l.w.Stats.Operations[string(op.Kind)+" "+string(op.State)]++
	if op.State == forestall.Succeeded && op.Kind != forestall.Drill {
		l.w.book(op.Group).done++
	}
}

// Foretold implements reconcile.Listener.
func (l *leader) Foretold(time.Duration) {}
