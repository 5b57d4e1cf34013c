package evidence

import (
	"cmp"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

const (
	// lostAfter is how far a node's last report may lag behind the newest report of any node. The
	// reports of two nodes are on average half an interval apart.
	lostAfter = reportTimeout + reportInterval/2
	// backAfter is how long a lost node must report before it counts as running again.
	backAfter = 10 * time.Second
	// scanEvery limits how often Losses visits every node. It is per 1,000 nodes, up to a second.
	scanEvery = 200 * time.Millisecond
)

// Losses tracks which nodes have stopped reporting while others continue. If all reports
// stop, the fault is probably the leader's, and nothing changes. A lost node's host may still
// be running.
//
// The zero value is ready to use. Losses is not safe for concurrent use.
type Losses struct {
	since   time.Time // of the store; it changes with the leadership
	scanned time.Time
	newest  time.Time // report of any node
	nodes   map[forestall.NodeID]contact
	lost    []forestall.NodeID
}

type contact struct {
	due  time.Time // the node is not declared lost before this time
	lost bool
	back time.Time // since when a lost node has been reporting again
}

// Nodes returns the sorted IDs of the lost nodes. The caller must not modify the result.
func (l *Losses) Nodes(s *Store, state State, now time.Time) []forestall.NodeID {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !l.since.Equal(s.since) {
		*l = Losses{}
	}
	if now.Sub(l.scanned).Abs() < min(scanEvery*time.Duration(1+len(l.nodes)/1000), time.Second) {
		return l.lost
	}
	var newest time.Time
	for _, n := range s.nodes {
		if n.reported.After(newest) {
			newest = n.reported
		}
	}
	resumed := newest.Sub(l.newest).Abs() > reportTimeout // after an election or a gap, agents return one by one
	next := Losses{since: s.since, scanned: now, newest: newest, nodes: make(map[forestall.NodeID]contact, len(l.nodes))}
	unseen := new(node)
	for listed := range state.Nodes() {
		c, known := l.nodes[listed.ID]
		if resumed || !known {
			c.due = newest.Add(TTL)
		}
		c.update(cmp.Or(s.nodes[listed.ID], unseen), newest)
		if next.nodes[listed.ID] = c; c.lost {
			next.lost = append(next.lost, listed.ID)
		}
	}
	*l = next
	return l.lost
}

func (c *contact) update(n *node, newest time.Time) {
	switch {
	case n.reported.IsZero(): // gossip lets a new leader keep its predecessor's result
		c.lost = c.lost || !n.ended.IsZero() || newest.After(c.due)
	case newest.Sub(n.reported) > lostAfter:
		c.lost, c.back = c.lost || newest.After(c.due), time.Time{}
	case !c.lost:
	case c.back.IsZero():
		c.back = n.reported
	case n.reported.Sub(c.back) >= backAfter:
		c.lost, c.back = false, time.Time{}
	}
}
