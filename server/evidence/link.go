package evidence

import (
	"cmp"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler"
)

// This file measures the loss on the network link of a resource's host.

const (
	// quickProbe is the duration of a local probe that rules out a slow instance as the reason why other nodes time out.
	quickProbe = 250 * time.Millisecond
	// burst is the number of simultaneous connections with which the leader measures packet loss. An outage or
	// a stall fails all of them, and packet loss only some.
	burst = 6
)

// link records which observers have missed a resource.
type link struct {
	slowAt                time.Time                      // its own node's probes last failed or were slow
	quickAt               time.Time                      // any node's probe of a resource on a host without an agent last passed quickly
	missedAt, missedSince map[forestall.NodeID]time.Time // by a probing node or the leader: last, and without a pass since
	doubtedAt             time.Time                      // another node's probe last began to time out, or passed again

	connects   float64   // the recent share of the leader's connections that succeed
	lossyAt    time.Time // a part of a burst last failed
	heavySince time.Time // since when the bursts show that most requests are lost
	onlySmall  bool      // the link drops large packets
}

func (l *link) miss(n forestall.NodeID, at time.Time) {
	if l.missedAt == nil {
		l.missedAt, l.missedSince = map[forestall.NodeID]time.Time{}, map[forestall.NodeID]time.Time{}
	}
	l.missedAt[n], l.missedSince[n] = at, cmp.Or(l.missedSince[n], at)
}

// noteProbe records each result, because the next one may replace it before a view is taken.
func (r *resource) noteProbe(e, previous *forestall.Evidence, now time.Time) {
	l, failed := &r.link, e.Value >= 0.5
	if r.agentless && !failed && e.Measure <= quickProbe.Seconds() {
		l.quickAt = now
	}
	reconnected, unconnected := e.Failure == forestall.ProbeReconnected, e.Failure == forestall.ProbeNoConnection
	if e.Vantage == r.owner && (!r.watched || !unconnected && !reconnected) { // a watched one may be on another host
		if failed || reconnected || e.Measure > quickProbe.Seconds() {
			l.slowAt = now
		}
		return
	}
	if failed || reconnected {
		l.miss(e.Vantage, now)
	}
	if reconnected || unconnected != (previous.Failure == forestall.ProbeNoConnection) {
		l.doubtedAt = now
	}
}

// inDoubt reports whether the leader should measure the packet loss.
func (l *link) inDoubt(now time.Time) bool {
	return now.Sub(l.doubtedAt) < 2*clientMemory && !l.mayOverflow(now)
}

// mayOverflow reports whether the resource may be too slow to accept all connections, which looks like packet loss. Without
// an agent on its host, every probe crosses the link, so only a quick response rules that out.
func (l *link) mayOverflow(now time.Time) bool {
	return now.Sub(l.slowAt) < clientMemory && now.Sub(l.quickAt) > TTL
}

// Connections returns how many simultaneous connections the leader's next TCP check of a resource should open.
func (s *Store) Connections(id forestall.ResourceID, now time.Time) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r := s.resources[id]; r != nil && r.link.inDoubt(now) {
		return burst
	}
	return 1
}

// DialedSome is like Dialed for a check with several connections.
func (s *Store) DialedSome(id forestall.ResourceID, connected, of int, at time.Time) {
	s.Dialed(id, connected > 0, at)
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.resources[id]
	if r == nil {
		return
	}
	l := &r.link
	if at.Sub(l.lossyAt) > TTL {
		l.connects, l.heavySince = 1, at
	}
	if l.connects += (float64(connected)/float64(of) - l.connects) / 2; connected > 0 && connected < of {
		l.lossyAt = at
	}
	if l.packetLoss() < mostLost {
		l.heavySince = at
	}
}

// packetLoss returns the share of requests that the bursts show to be lost. A request needs at least a second round trip.
func (l *link) packetLoss() float64 { return 1 - l.connects*l.connects }

func (r *resource) onlySmallFrom(n forestall.NodeID) bool {
	return slices.ContainsFunc(r.evidence, func(e forestall.Evidence) bool { return e.Vantage == n && e.Failure == forestall.ProbeOnlySmallPackets })
}

// dropsLargePackets reports whether the link of r is useless to its clients, although the probes pass: all other nodes lose their large
// pings. A firewall may drop only those, so it takes a second sign. The agent's reports stop too, clients wait in vain, or one of those
// nodes reaches another member with large packets. Only an HTTP listener can disprove it, because the others see just the start of a response.
func (s *Store) dropsLargePackets(g *group, r *resource, seen *scheduler.Observation, now time.Time) bool {
	var witnesses []forestall.NodeID
	for _, n := range seen.PassingFrom {
		if r.onlySmallFrom(n) {
			witnesses = append(witnesses, n)
		}
	}
	disproved := r.metered && now.Sub(r.clients.servedRemoteAt) <= reportTimeout
	if len(witnesses) == 0 || len(witnesses) < r.witnesses(seen.PassingFrom) || disproved {
		return false
	}
	return s.node(r.owner).notReporting(now) || r.clients.requests.Lost() >= mostLost || s.anyOther(g, r, func(o *resource) bool {
		return o.works && slices.ContainsFunc(witnesses, func(n forestall.NodeID) bool { return n != o.owner && o.path[n] && !o.onlySmallFrom(n) })
	})
}

// DropsLargePackets reports whether a resource was last found to be behind a link that carries only small packets.
func (s *Store) DropsLargePackets(id forestall.ResourceID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.resources[id] != nil && s.resources[id].link.onlySmall
}

// linkLoss returns the share of other nodes' requests that do not reach a resource which works on its own host. It is
// 0 unless all of those nodes, and at least two observers, have recently missed it.
func (r *resource) linkLoss(seen *scheduler.Observation, now time.Time) float64 {
	l, failing := &r.link, r.witnesses(seen.FailingFrom)
	if l.onlySmall {
		return 1
	}
	for _, n := range seen.PassingFrom {
		delete(l.missedSince, n)
	}
	for _, n := range seen.FailingFrom {
		l.miss(n, now)
	}
	lossy := now.Sub(l.lossyAt) <= TTL
	// A firewall may limit only new connections, which a pool does not need.
	pooled := now.Sub(r.clients.exchangedAt) <= reportTimeout && r.clients.requests.Unharmed()
	responds := seen.Failure == forestall.ProbeWrongResponse // which no link causes
	if failing == 0 && !lossy || pooled || responds || l.mayOverflow(now) {
		return 0
	}
	if r.leaderRefused(now) {
		l.miss(leaderObserver, now)
	}
	spared := func(within time.Duration) bool {
		return slices.ContainsFunc(seen.PassingFrom, func(n forestall.NodeID) bool { return n != r.owner && now.Sub(l.missedAt[n]) >= within })
	}
	if lossy && !spared(2*clientMemory) {
		return l.packetLoss()
	}
	if now.Sub(l.slowAt) < clientMemory {
		return 0
	}
	// A miss is remembered only while the failures come and go. Beside a path that is always broken, a stall would
	// otherwise count for longer than it lasts.
	memory, nodes := clientMemory, failing+r.witnesses(seen.PassingFrom)
	if slices.ContainsFunc(seen.FailingFrom, func(n forestall.NodeID) bool { return now.Sub(l.missedSince[n]) > 2*TTL }) {
		memory = reportInterval
	}
	confirmed := nodes > 1 || now.Sub(l.missedAt[leaderObserver]) < memory
	if failing == 0 || spared(memory) || !confirmed || now.Sub(r.clients.servedRemoteAt) <= reportTimeout {
		return 0
	}
	reached := 1 - float64(failing)/float64(nodes)
	if seen.Failure == forestall.ProbeNoConnection {
		reached *= reached
	}
	return 1 - reached
}
