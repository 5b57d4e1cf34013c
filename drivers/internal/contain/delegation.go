package contain

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/forestall/forestall/internal/host/procset"
)

const (
	// slack allows for the delay between a request and the start of its process.
	slack = second / 4
	// settle is how long the effects of a request, such as its output or further containers, may take.
	settle = 2 * second
	// startup is the part of a run that is sampled closely.
	startup = 10 * second
)

// run collects the evidence that one run of an instance has delegated its work. The kernel does not
// record for whom a daemon starts a process, so that is inferred from connections and start times.
type run struct {
	trace trace
	peers map[endpoint]*peer

	launched []process // started by a daemon while the instance was connected to it, or moved out of the instance
	suspects []process // started by a daemon just before the instance became idle
	request  *outside  // the instance has used a daemon, and the resulting processes are unknown
	lasting  bool      // writing alone does not refute the request
	attached bool      // it has an open session with an engine or a remote service, or has mounted a daemon's socket
	mounted  bool      // its container has mounted a daemon's socket
	serves   bool      // it has served its port, so being idle is no evidence

	evident   tick // when a launched process or a request was last seen
	connected tick // when it last had a connection to an ordinary server, or its own container
	dismissed tick // processes that started until then are not attributed to it
	judged    tick
}

// resume continues from the record that an earlier agent process has left.
func (r *run) resume(o *outside) {
	switch r.evident = now(); {
	case o.Boot != procset.BootID() && !o.Remote:
	case len(o.Processes) == 0:
		r.request, r.lasting = o, o.Remote
	case o.Suspected:
		r.suspects = slices.Clone(o.Processes)
	default:
		r.launched, r.dismissed = slices.Clone(o.Processes), now()
	}
}

// dismiss drops the evidence so far. A connection that is still open counts again.
func (r *run) dismiss() {
	r.launched, r.suspects, r.request, r.lasting, r.mounted, r.dismissed = nil, nil, nil, false, false, now()
	r.trace.forget(now() + 1)
}

// unchanged reports whether the last judgment still applies, without scanning the host.
func (r *run) unchanged() bool {
	a := r.trace.sampleIfDue()
	return len(a.processes) > 0 && (a.unreadable == nil || r.serves) && len(r.launched) == 0 &&
		r.judged > max(a.changed+settle, a.idleAt()) && a.sampled < r.judged+inspectEvery
}

// idleAt returns the time from which the instance counts as having run its last program.
func (a activity) idleAt() tick {
	if a.pauses > 1 { // it works in cycles
		return a.ranUntil + a.longestPause + settle
	}
	return a.ranUntil + settle
}

// judge returns the record of the instance's work outside its members, or nil. An error means that
// the inspection was incomplete.
func (r *run) judge(ctx context.Context, in Instance, members []procset.Proc) (*outside, error) {
	a := r.trace.sample(members)
	if a.began == 0 && r.evident == 0 {
		return nil, nil
	}
	host, err := procset.Find(func(procset.Proc) bool { return true })
	if err != nil {
		return nil, err
	}
	others := filter(host, func(p procset.Proc) bool { return !includes(members, p.PID) })
	recent := filter(others, func(p procset.Proc) bool { return a.began != 0 && p.Start >= a.began && p.Start > r.dismissed })
	follow(r.launched, others)
	follow(r.suspects, others)

	started, err := r.judgeContacts(ctx, in, a, members, host, others, recent)
	left := filter(recent, func(p procset.Proc) bool { return includes(a.processes, p.PID) && includes(members, p.Parent) })
	worker := in.Port == 0 && !in.Container // a container reaches a local daemon only through a mount or a connection
	if worker && in.single() && a.watched && r.judged <= a.began+startup+settle {
		started = append(started, filter(recent, a.requestedAtStart)...)
	}
	r.launched = add(in, r.launched, append(started, left...))
	if worker && len(members) > 0 {
		r.suspects = add(in, r.suspects, filter(recent, func(p procset.Proc) bool { return !r.workedAfter(a, p.Start) && a.mayHaveStarted(p) }))
	}
	// The runtime's own processes have the host's mounts, until the last one executes the workload.
	workload := func(p procset.Proc) bool { return in.Container && inContainer(p.PID) && executed(p) }
	if i := slices.IndexFunc(members, workload); i >= 0 && !r.mounted && err == nil {
		var p *peer
		if p, err = mountedDaemon(members[i], others); p != nil {
			r.mounted, r.request = true, cmp.Or(r.request, newRequest(fmt.Sprintf("it mounts the socket %s", p), supervisor))
		}
	}
	if r.attached = r.attached || r.mounted; r.serves { // its port shows that it works, even if a capability makes it unreadable
		a.unreadable = nil
	}
	if r.judged = now(); err == nil {
		r.trace.forget(r.judged - min(r.judged, 2*settle))
	}
	return r.conclude(in, a, len(members) > 0), cmp.Or(err, a.unreadable)
}

// judgeContacts notes the instance's requests, and returns the recent processes that resulted from them.
func (r *run) judgeContacts(ctx context.Context, in Instance, a activity, members, host, others, recent []procset.Proc) (started []procset.Proc, err error) {
	hasContainer := slices.ContainsFunc(members, func(p procset.Proc) bool { return includes(members, p.Parent) && entersContainer(p) })
	if r.attached = false; hasContainer {
		r.connected = a.sampled
	}
	tunnels := map[int]bool{} // processes to which the instance itself connects
	for key := range a.contacts {
		p, err := r.peer(key.to, host)
		if err != nil {
			return nil, err
		}
		for _, server := range p.servers {
			tunnels[server.PID] = true
		}
	}
	for key, c := range a.contacts {
		p, open := r.peers[key.to], c.last == a.sampled && len(members) > 0
		if c.only = c.only && !(r.serves && c.listens); in.Container && len(members) > 0 {
			c.program = fmt.Sprintf("/proc/%d/root%s", members[0].PID, c.program)
		}
		kind, early := p.kind(c, others), c.from < a.began+startup
		if in.Container && p.endpoint == hidden { // mountedDaemon covers those that lead out of it
			continue
		}
		if c.only && (kind == supervisor || kind == ordinary && (early || c.last > c.from+startup)) {
			if r.serves { // its status check must not wait
				p.greet(ctx, 0)
			} else if in.Port == 0 {
				p.greet(ctx, dialWithin)
			}
			kind = p.kind(c, others)
		}
		during := func(q procset.Proc) bool {
			return q.Start+slack >= c.from && q.Start <= min(c.last, c.opened+settle)+slack
		}
		switch {
		case kind == ordinary:
			r.connected = max(r.connected, c.last)
			if early && c.only && p.path != "" { // a supervisor that creates no process groups
				started = append(started, filter(recent, func(q procset.Proc) bool { return during(q) && p.started(q) })...)
			}
		case kind == remote && !in.single() && slices.Contains(registryPorts, p.tcp.Port()): // it pulls an image
		case kind == engine, kind == remote:
			if kind == engine {
				started = append(started, r.containersFor(c, recent)...)
			}
			// A local server can contain the code of an engine and be something else, such as a monitoring agent.
			certain := c.only || in.single() && (kind == remote || p.path != "" || slices.Contains(remotePorts, p.tcp.Port()))
			if certain && !tunnels[key.pid] && (!hasContainer || len(p.servers) > 0) {
				r.attached, r.lasting = r.attached || open, r.lasting || kind == remote && early
				r.noteRequest(p, c, kind)
			}
		case implementsEngineAPI(c.program): // a container runtime asks systemd only for cgroups and timers
		case kind == supervisor:
			started = append(started, filter(recent, func(q procset.Proc) bool { return during(q) && p.started(q) && isJob(q) })...)
			if early && p.path != "" && in.Port == 0 && !r.serves { // the program may have been running already
				r.noteRequest(p, contact{last: min(c.last, a.began+startup)}, kind)
			}
		case p.isBus():
			started = append(started, filter(recent, func(q procset.Proc) bool { return during(q) && isTransient(q) })...)
		}
	}
	const maxPeers = 256
	if len(r.peers) > maxPeers {
		maps.DeleteFunc(r.peers, func(_ endpoint, p *peer) bool { return !p.local && !p.ssh.Load() })
	}
	return started, nil
}

func (r *run) peer(e endpoint, host []procset.Proc) (*peer, error) {
	if p := r.peers[e]; p != nil && (len(p.servers) == 0 || slices.ContainsFunc(p.servers, procset.Proc.Alive)) {
		return p, nil
	}
	p, err := findPeer(e, host)
	if err == nil {
		r.peers[e] = p
	}
	return p, err
}

func (r *run) noteRequest(p *peer, c contact, kind peerKind) {
	if r.evident = max(r.evident, c.last); r.request == nil || kind == remote && !r.request.Remote {
		r.request = newRequest(fmt.Sprintf("it is a client of %s", p), kind)
	}
}

func newRequest(what string, kind peerKind) *outside {
	return &outside{Boot: procset.BootID(), Traced: true, Suspected: true, Remote: kind == remote, Why: what + ", which starts programs on request"}
}

// containersFor returns the containers that a contact with an engine has started. A client may first
// wait for an image. Containers that start long after its first one belong to other clients.
func (r *run) containersFor(c contact, recent []procset.Proc) []procset.Proc {
	found := filter(recent, func(p procset.Proc) bool {
		return p.Start+slack >= c.from && p.Start <= c.last+second && entersContainer(p)
	})
	first := c.opened
	if c.only && len(found) > 0 {
		first = oldest(found)
	}
	for _, p := range filter(r.launched, process.alive) {
		first = min(first, max(p.Start, c.from))
	}
	return filter(found, func(p procset.Proc) bool { return p.Start <= first+settle })
}

// mayHaveStarted reports whether a daemon started p while the instance ran its first or its last
// programs. Such a request can be too brief to be sampled.
func (a activity) mayHaveStarted(p procset.Proc) bool {
	first := p.Start <= a.began+settle
	last := a.ranFrom != 0 && p.Start+second >= a.ranFrom && a.sampled > a.idleAt()
	parent, ok := procset.Look(p.Parent)
	switch {
	case !ok, !first && !last, p.Start > a.ranUntil+slack, includes(a.processes, p.PID), isAgent(p.Parent):
		return false
	case entersContainer(p):
		return parent.Start >= a.began && (parent.Parent == 1 || isSystemd(parent.Parent)) // an engine detaches a new monitor for it
	case isSystemd(p.Parent):
		const boot = 120 * second // in which many units start together
		return isTransient(p) || serviceOf(p) != "" && (a.watched || p.Start > parent.Start+boot)
	}
	return supervises(parent, p)
}

// requestedAtStart reports whether a supervisor that was already running started p while the instance ran its
// first programs. A client such as tmux needs only milliseconds, and a wrapper's log lines do not refute that.
func (a activity) requestedAtStart(p procset.Proc) bool {
	parent, ok := procset.Look(p.Parent)
	return ok && p.Start <= min(a.began+startup, a.ranUntil+slack) && p.Start > parent.Start+settle && !includes(a.processes, p.PID) &&
		!isAgent(p.Parent) && !isSystemd(p.Parent) && !inContainer(p.PID) && supervises(parent, p)
}

// supervises reports whether p is a job of a parent that takes requests.
func supervises(parent, p procset.Proc) bool {
	if parent.PID == 1 || !isJob(p) {
		return false
	}
	control, _ := unixListeners("")
	return control.HeldBy(parent)
}

// workedAfter reports whether the instance's own processes have worked well after the given time.
func (r *run) workedAfter(a activity, t tick) bool { return max(a.wrote, r.connected) > t+second }

// conclude drops the evidence that has been refuted, and returns the strongest that remains.
func (r *run) conclude(in Instance, a activity, running bool) *outside {
	live := filter(r.launched, process.alive)
	if len(live) > 0 {
		r.evident = now()
	}
	works := !r.attached && (r.workedAfter(a, r.evident) || r.serves && a.sampled > r.evident+settle)
	switch q := r.request; {
	case q == nil:
	case !q.Remote && len(live) > 0 && !r.mounted, works && (!r.lasting || r.serves || r.connected > r.evident),
		!in.single() && (!q.Remote || a.sampled > r.evident+settle): // several writers are allowed, so only an open session counts
		r.request, r.lasting = nil, false
	}
	r.suspects = filter(r.suspects, func(p process) bool { return !r.workedAfter(a, p.Start) })
	suspects := filter(r.suspects, process.alive)
	o := &outside{Boot: procset.BootID(), Traced: true, Processes: slices.Clone(r.launched)}
	switch {
	case r.request != nil && r.request.Remote:
		return r.request
	case len(live) > 0:
		o.Why = describe(live[0].PID) + " was started for it"
	case len(r.launched) > 0 && running && !works:
		o.Why = "a daemon started a process for it, and may restart that"
	case len(r.launched) > 0 && !running:
		return nil
	case len(suspects) > 0:
		o.Why, o.Processes, o.Suspected = "it has only waited since a daemon started "+describe(suspects[0].PID), suspects, true
	default:
		return r.request
	}
	return o
}

// add appends those of the found processes that are new and outside the instance.
func add(in Instance, known []process, found []procset.Proc) []process {
	isNew := func(p procset.Proc) bool {
		return !slices.ContainsFunc(known, func(k process) bool { return k.PID == p.PID && k.Start == p.Start })
	}
	for _, p := range withoutMembers(in, filter(found, isNew)) {
		if isNew(p) {
			known = append(known, processOf(p))
		}
	}
	const maxKept = 64
	if len(known) > maxKept {
		return filter(known, process.alive)
	}
	return known
}

// follow replaces each process that has exited with the one that its daemon has started instead.
func follow(known []process, others []procset.Proc) {
	slots := map[int]string{}
	for i, k := range known {
		alive := k.alive()
		for _, p := range others {
			if p.Start < k.Start || alive && p.PID != k.PID {
				continue
			}
			if slots[p.PID] == "" {
				slots[p.PID] = slotOf(p)
			}
			if slot := slots[p.PID]; slot != "" && (alive || slot == k.Slot) {
				known[i] = process{p.PID, p.Start, slot, k.Supervised}
				break
			}
		}
	}
}
