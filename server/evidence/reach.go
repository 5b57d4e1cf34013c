package evidence

import (
	"cmp"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/facts"
	"github.com/forestall/forestall/server/scheduler"
)

// Names for observers of a failure other than probing nodes. They are not valid node IDs, so
// they cannot collide with one.
const (
	leaderObserver  forestall.NodeID = "the leader"
	agentObserver   forestall.NodeID = "its agent"
	clientsObserver forestall.NodeID = "clients"
)

const (
	// dialEvery is the interval of the leader's TCP check while a resource looks healthy, per 2,000 resources.
	// That check only establishes that no firewall blocks the leader.
	dialEvery = 30 * time.Second
	// maxRoutineDials bounds those checks per call of Dials, so that they do not delay the others.
	maxRoutineDials = 100
	// aloneFor is the extra time, after the grace period, for other nodes to confirm that a
	// running resource has failed. After that, failing probes from its own agent are enough.
	aloneFor = 10 * time.Second
)

// reach records who can reach a resource. A failure to connect is evidence only if the
// observer is known to have a network path, because firewalls commonly keep servers and
// unrelated nodes away from a database port.
type reach struct {
	// Tick copies the following fields from the cluster state.
	virtual  bool             // the resource is a VM
	guest    forestall.NodeID // the node whose agent runs inside it
	address  string           // empty unless the resource is active
	policy   forestall.OnFailure
	metered  bool                 // routers parse the protocol, so a connection without new bytes is idle
	replicas []forestall.Resource // other members of a group that holds data
	listen   *forestall.ListenSpec

	// path is true for a node whose probes have passed, and false for a firewalled node.
	path        map[forestall.NodeID]bool
	failingFrom []forestall.NodeID // as of the last View

	dialedAt         time.Time // the leader's last TCP check
	connectedAt      time.Time // its last success
	refusedSince     time.Time // its first failure since
	firewalled       bool      // it failed while another node's probes passed
	advancedAt       time.Time // the replication position last changed
	unreachableSince time.Time
	unreachedSince   time.Time // the same, before a second observer has confirmed it
	strandedAt       time.Time // the last time at which no other node had reached it for half its tolerance

	// watched is true if the resource keeps running without its agent. selfSufficient is true if
	// it can also serve traffic without that agent.
	watched, selfSufficient bool
	agentless               bool // no agent runs on its host

	holdsData bool      // a TCP connect does not show that it works
	serial    bool      // one slow command blocks all clients
	busyAt    time.Time // it last ran without responding to its agent

	startLimit   time.Duration
	keepsWriting bool // as a primary, it needs no lease
	acceptsLoss  bool // its failover is automatic, and loses its recent writes

	routed      bool               // it is an active instance
	restartable bool               // it is a service that Forestall starts
	multi       bool               // several instances may be active
	drain       forestall.Duration // policy.drain_timeout
	comparable  bool               // it is active, and no operation or affinity selects its requests
	standsIn    bool               // see mayStandIn

	runningWorker bool      // it has no port, and should be running
	heartbeatDue  time.Time // see checkHeartbeat
}

// describe copies the parts of the cluster state that the reachability checks need.
func (r *reach) describe(m forestall.Resource, spec forestall.GroupSpec, members []forestall.Resource) {
	r.address, r.policy, r.replicas = "", spec.Policy.OnFailure, r.replicas[:0]
	r.virtual, r.guest = m.VM.Domain != "", spec.GuestNode(m)
	can := spec.Capabilities()
	r.serial, r.holdsData, r.watched = can.SingleThreaded, can.HoldsData, can.FixedMembers
	r.agentless = can.Unmanaged
	r.selfSufficient = r.watched && spec.WriterPolicy == forestall.Multi && !can.RoleCommands && (m.IsActive() || m.Tier == forestall.Hot)
	r.runningWorker = (m.IsActive() || m.Role == forestall.RoleStandby && m.Tier == forestall.Hot) && spec.IsWorker()
	r.startLimit, r.keepsWriting = spec.StartLimit(), spec.Policy.OnControlLoss == forestall.KeepWriting
	r.acceptsLoss = facts.LeastLoss(&can) == facts.LossRecent && facts.AcceptedLoss(&spec.Policy) == facts.LossRecent
	l := spec.Listen
	r.listen = l
	r.metered = l != nil && l.Protocol != "" && l.Protocol != forestall.ProtocolTCP && l.TLS != forestall.TLSPass
	r.routed, r.restartable = m.IsActive(), !can.HoldsData && !can.Unmanaged && can.Migration == nil
	r.multi, r.drain, r.standsIn = spec.WriterPolicy == forestall.Multi, spec.Policy.DrainTimeout, mayStandIn(m, &spec, &can, members)
	r.comparable = r.multi && m.IsActive() && (m.Claim == "" || m.Health == forestall.HealthFailed) && l != nil && l.Affinity == ""
	if m.IsActive() {
		r.address = m.Address
	}
	if !r.holdsData {
		return
	}
	for _, other := range members {
		if other.Node != m.Node {
			r.replicas = append(r.replicas, other)
		}
	}
}

func (r *reach) setPath(n forestall.NodeID, open bool) {
	if r.path == nil {
		r.path = map[forestall.NodeID]bool{}
	}
	r.path[n] = open
}

// hasPath reports whether n has reached the resource, or must reach it to replicate.
func (r *reach) hasPath(n forestall.NodeID) bool {
	return r.path[n] || slices.ContainsFunc(r.replicas, func(m forestall.Resource) bool { return m.Node == n })
}

// blocked reports whether e is a failure of the default probe on a firewalled node: one
// that never reached the resource and keeps failing while the resource's own probes pass.
// The user did not ask for that probe, so such failures are ignored.
func (r *resource) blocked(e, previous forestall.Evidence) bool {
	if e.Signal != "probe."+forestall.DefaultProbeName || e.Value < 0.5 || e.Vantage == r.owner || r.hasPath(e.Vantage) {
		return false
	}
	for _, own := range r.evidence {
		passesLocally := own.Vantage == r.owner && isProbeResult(own.Signal) && own.Value < 0.5
		if passesLocally && previous.Value >= 0.5 && own.At.After(previous.At) {
			r.setPath(e.Vantage, false)
		}
	}
	// A substitute probing node may start after the resource's agent has stopped reporting. The
	// leader's TCP check then replaces that agent's probe as proof that the resource works.
	if previous.Value >= 0.5 && r.connectedAt.After(previous.At) && e.At.Sub(r.observed.At) > reportTimeout && !r.holdsData {
		r.setPath(e.Vantage, false)
	}
	_, firewalled := r.path[e.Vantage]
	return firewalled
}

// blockedFrom returns Observation.BlockedFrom. It lists only the nodes that would need the standby after a
// takeover, which are those with a router or a copy of its data.
func (s *Store) blockedFrom(r *resource, seen *scheduler.Observation, now time.Time) (nodes []forestall.NodeID) {
	if !r.standby || !seen.PassesFrom(r.owner) {
		return nil
	}
	for n, open := range r.path {
		if !open && !s.node(n).notReporting(now) {
			nodes = append(nodes, n)
		}
	}
	if onlyConnectsFail(seen) && now.Sub(r.failingSince) >= r.tolerance() {
		nodes = append(nodes, seen.FailingFrom...)
	}
	slices.Sort(nodes)
	return slices.DeleteFunc(slices.Compact(nodes), func(n forestall.NodeID) bool {
		routes := r.listen != nil && (len(r.listen.Nodes) == 0 || slices.Contains(r.listen.Nodes, n))
		return !routes && !slices.ContainsFunc(r.replicas, func(m forestall.Resource) bool { return m.Node == n })
	})
}

func onlyConnectsFail(seen *scheduler.Observation) bool {
	return seen.Failure == forestall.ProbeNoConnection || seen.Failure == forestall.ProbeRefused
}

// undecidedOn returns Observation.UndecidedOn.
func (s *Store) undecidedOn(r *resource, seen *scheduler.Observation, now time.Time) (nodes []forestall.NodeID) {
	if !r.standby || seen.Running != "yes" || !onlyConnectsFail(seen) || seen.FailsFrom(r.owner) {
		return nil
	}
	for i := range r.evidence {
		if e := &r.evidence[i]; e.Failure == forestall.ProbeInconclusive && s.current(e, now) && !seen.PassesFrom(e.Vantage) {
			nodes = append(nodes, e.Vantage)
		}
	}
	if !slices.Contains(nodes, r.owner) {
		return nil
	}
	slices.Sort(nodes)
	return slices.Compact(nodes)
}

// Dials returns the addresses, by resource, that the leader should check with a TCP
// connect now. The caller passes each result to Dialed.
func (s *Store) Dials(now time.Time) map[forestall.ResourceID]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	due := map[forestall.ResourceID]string{}
	routine := 0
	for id, r := range s.resources {
		switch {
		case r.address == "" || r.runningWorker:
		case !r.connectedAt.IsZero() && (!r.failingSince.IsZero() || r.leaderRefused(now) || r.link.inDoubt(now) || now.Before(r.checkedUntil) && !r.holdsData || s.node(r.owner).notReporting(now)):
			due[id] = r.address
		case routine < maxRoutineDials && now.Sub(r.dialedAt) >= dialEvery*time.Duration(1+len(s.resources)/2000):
			due[id], routine = r.address, routine+1
		}
	}
	return due
}

// Dialed records the result of the leader's TCP check of a resource.
func (s *Store) Dialed(id forestall.ResourceID, connected bool, at time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.resources[id]
	if r == nil {
		return
	}
	if connected {
		r.connectedAt, r.refusedSince, r.firewalled = at, time.Time{}, false
	} else {
		failing, passing, _ := s.probeResults(r, at)
		r.refusedSince = cmp.Or(r.refusedSince, at) // at the start of an outage, the probes have not failed yet
		r.firewalled = r.firewalled || len(failing) == 0 && len(passing) > 0 && at.Sub(r.refusedSince) > TTL && r.service.Since.IsZero()
	}
	r.dialedAt = at
}

func (r *reach) leaderHasPath() bool { return !r.connectedAt.IsZero() && !r.firewalled }

// leaderRefused reports whether the leader's TCP check fails now.
func (r *reach) leaderRefused(now time.Time) bool {
	return r.leaderHasPath() && r.dialedAt.After(r.connectedAt) && now.Sub(r.dialedAt) <= TTL
}

// confirm adds the observers that confirm the failing probes in seen: the leader, the resource's agent
// and its clients. It then derives whether the resource is unreachable or isolated.
func (s *Store) confirm(g *group, r *resource, seen *scheduler.Observation, now time.Time) {
	refused := r.leaderRefused(now)
	witnesses := r.witnesses(seen.FailingFrom)
	// A probe that has never passed must not count as a failure just because the resource's
	// agent restarts.
	chronic := witnesses == 0 && s.node(r.owner).reported.Sub(r.failingSince) > r.tolerance()
	remote := seen.ReachedFromOthers(r.owner)
	if r.watched && s.node(r.owner).notReporting(now) {
		r.withoutAgent(seen, remote, chronic && !refused)
	}
	if len(seen.FailingFrom) > 0 && (seen.Silent && !chronic || refused) {
		seen.Confirmed = append(seen.Confirmed, leaderObserver)
	}
	if r.agentConfirms(g, seen, now) {
		seen.Confirmed = append(seen.Confirmed, agentObserver)
	}
	clients := witnesses > 0 && now.Sub(r.clients.failedAt) <= clientMemory && !r.clients.activeAt.After(r.failingSince.Add(reportInterval))
	if clients {
		seen.Confirmed = append(seen.Confirmed, clientsObserver)
	}
	s.checkHeartbeat(r, seen, now)
	reached := remote || r.respondsRemotely(seen, now)
	if r.unreachedSince = cmp.Or(r.unreachedSince, now); reached || witnesses == 0 {
		r.unreachedSince = time.Time{}
		seen.JustRecovered = seen.JustRecovered || reached && now.Sub(r.strandedAt) < facts.ConfirmFor
	} else if now.Sub(r.unreachedSince) >= r.tolerance()/2 {
		r.strandedAt = now
	}
	cutOff := r.address != "" && !reached && witnesses > 0 && witnesses+len(seen.Confirmed) >= max(2, r.policy.Observers)
	seen.Unreachable = cutOff || clients || seen.Silent && refused && !reached
	seen.Isolated = s.isolated(r, seen, cutOff, refused, now)
}

// witnesses counts the other nodes among failing that are known to have a network path.
func (r *resource) witnesses(failing []forestall.NodeID) (count int) {
	for _, n := range failing {
		if n != r.owner && r.hasPath(n) {
			count++
		}
	}
	return count
}

// agentConfirms reports whether the resource's own agent counts as a second observer, because no other node
// runs the failing probe. For a VM, an unknown state shows only that libvirt does not respond.
func (r *resource) agentConfirms(g *group, seen *scheduler.Observation, now time.Time) bool {
	if r.address == "" || now.Sub(r.observed.At) > reportTimeout || !slices.Equal(seen.FailingFrom, []forestall.NodeID{r.owner}) {
		return false
	}
	frozen := seen.Running == "unknown" && !r.virtual || seen.Paused != ""
	unresponsive := seen.Running == "yes" && g.probesWork && len(seen.PassingFrom) == 0 && now.Sub(r.failingSince) >= r.tolerance()+aloneFor
	return frozen || unresponsive || !seen.ErrorsSince.IsZero()
}

// respondsRemotely reports whether another node gets further than its failing probes, so that the
// network is not the cause.
func (r *resource) respondsRemotely(seen *scheduler.Observation, now time.Time) bool {
	at := r.clients.servedRemoteAt
	if seen.Failure == forestall.ProbeNoConnection {
		at = latest(at, r.clients.dialedRemoteAt)
	}
	if at.After(r.failingSince) && now.Sub(at) <= reportTimeout {
		return true
	}
	return seen.Failure != "" && slices.ContainsFunc(r.evidence, func(e forestall.Evidence) bool {
		responded := e.Failure == forestall.ProbeBusy || e.Failure == forestall.ProbeWrongResponse
		slowLocally := e.Failure.TimedOut() && slices.Contains(seen.FailingFrom, r.owner)
		return e.Vantage != r.owner && slices.Contains(seen.FailingFrom, e.Vantage) && (responded || slowLocally)
	})
}

// isolated reports whether a resource has worked on its own host, but been cut off from all others, for its
// tolerance. refused is true if the leader's TCP check fails.
func (s *Store) isolated(r *resource, seen *scheduler.Observation, cutOff, refused bool, now time.Time) bool {
	switch {
	case !cutOff:
		r.unreachableSince = time.Time{}
		return false
	case r.unreachableSince.IsZero() && now.Sub(r.unreachedSince) <= TTL: // the second observer was merely slower
		r.unreachableSince = r.unreachedSince
	case r.unreachableSince.IsZero(), !seen.Commits && len(seen.PassingFrom) == 0, seen.Commits && !refused && slices.Contains(seen.FailingFrom, r.owner):
		// When an overload, a hang or a guest's reboot ends, the local probe may pass a moment before the others do.
		r.unreachableSince = now
	}
	// An overloaded primary also fails its probes, but it still replicates and accepts
	// TCP connections. Replacing it would only move the load.
	stalled, replicating := s.replication(r, r.tolerance(), now)
	works := len(seen.PassingFrom) > 0 || seen.Commits && stalled && now.Sub(r.connectedAt) > r.tolerance()
	return works && !replicating && now.Sub(r.unreachableSince) >= r.tolerance()
}

// withoutAgent corrects the observations of a resource that keeps running while its agent is
// not reporting. reached is true if probes pass on another node. chronic is true if the
// failing probes never passed, and already failed while that agent was reporting.
func (r *resource) withoutAgent(seen *scheduler.Observation, reached, chronic bool) {
	switch {
	case reached && r.selfSufficient:
		r.readyAt = seen.At
		seen.Unattended, seen.Running, seen.Ready, seen.ReadyAt, seen.Why = true, "yes", true, seen.At, ""
	case chronic && r.observed.Ready: // only its agent had a network path
		seen.FailingFrom = nil
	}
}

// replication reports whether any running standby of r has made no replication progress within
// the given time (stalled), and whether any has (replicating).
func (s *Store) replication(r *resource, within time.Duration, now time.Time) (stalled, replicating bool) {
	for _, m := range r.replicas {
		switch standby := s.resources[m.ID]; {
		case standby == nil || m.Role != forestall.RoleStandby || standby.observed.Data == nil || s.node(m.Node).notReporting(now):
		case now.Sub(standby.advancedAt) < within:
			replicating = true
		default:
			stalled = true
		}
	}
	return stalled, replicating
}
