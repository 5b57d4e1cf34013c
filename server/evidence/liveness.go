package evidence

import (
	"time"

	"github.com/forestall/forestall/api/forestall"
)

func (s *Store) node(id forestall.NodeID) *node {
	n := s.nodes[id]
	if n == nil {
		n = &node{}
		s.nodes[id], s.nodeView.nodes = n, nil
	}
	return n
}

// Connected records that a node's evidence stream opened or closed.
func (s *Store) Connected(id forestall.NodeID, connected bool, at time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.changeNode(id)
	if n.connected != connected {
		n.connected, n.since = connected, at
	}
	if n.ended = at; connected {
		n.ended, n.lost = time.Time{}, n.reported
	}
}

// Alive records whether gossip considers a node alive.
func (s *Store) Alive(id forestall.NodeID, alive bool, at time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.changeNode(id)
	if !alive && !n.connected && n.ended.IsZero() { // its stream ended under an earlier leader
		n.ended = at
	}
	if n.alive != alive && !n.connected { // gossip must not make a silent stream look new
		n.since = at
	}
	n.alive, n.dead = alive, !alive
}

// NodeInfo is a node's liveness, which is not replicated.
type NodeInfo struct {
	Alive      bool      // according to gossip
	Connected  bool      // the agent's stream is open and delivering reports
	Since      time.Time // when Alive or Connected last changed
	LastReport time.Time
	Lost       time.Time // the last report before the agent reconnected; zero if there was none
	FenceAgent string    // fence agent that can power off the node
	FenceError string    // why the fence device failed its last use
	Watchdog   Watchdog
	Dead       bool // according to gossip; an agent that does not gossip is neither Alive nor Dead
}

// Node returns a node's liveness at now, or false if the node has never been seen.
func (s *Store) Node(id forestall.NodeID, now time.Time) (NodeInfo, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.nodes[id]
	if n == nil {
		return NodeInfo{}, false
	}
	connected, since := n.reporting(now)
	return NodeInfo{Alive: n.alive, Dead: n.dead, Connected: connected, Since: since, LastReport: n.reported, Lost: n.lost, FenceAgent: n.fenceAgent, FenceError: n.fenceError, Watchdog: n.watchdog}, true
}

// reporting reports whether the node's stream is open and delivering reports, and since when
// that has been true or false. The stream of a frozen agent stays open without reports.
func (n *node) reporting(now time.Time) (bool, time.Time) {
	last := n.lastContact()
	if n.connected && now.Sub(last) > TTL {
		return false, last
	}
	return n.connected, n.since
}

// lastContact returns the time of the last report, or the start of a newer stream, whose first
// report is due within a second.
func (n *node) lastContact() time.Time {
	if n.reported.After(n.since) {
		return n.reported
	}
	return n.since
}

// notReporting reports whether the node's last report may be outdated, because its stream has
// ended or it has missed two reports.
func (n *node) notReporting(now time.Time) bool {
	return !n.ended.IsZero() && !n.reported.After(n.ended) || now.Sub(n.reported) > reportTimeout
}
