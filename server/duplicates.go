package server

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/internal/peers"
)

// A copy of an agent's data directory has the node's certificate. The leader lets one agent
// own the node, and admits another only when the owner has stopped reporting, as after a
// reboot. An agent that keeps trying while the owner reports is a duplicate.

const (
	// ownerSilence is how long the owner must be silent before another agent replaces it. It is
	// shorter than a reboot.
	ownerSilence = 3 * time.Second
	// ownerReturn is how long a new leader waits for the agent at a node's recorded address,
	// before it admits one at another address.
	ownerReturn = 5 * time.Second
	// duplicateAfter is the number of attempts between which the owner must have been active.
	// They must also span ownerReturn, which delayed reports from before a reboot do not.
	duplicateAfter = 4
	// rivalExpiry is how long after its last attempt a rejected agent is forgotten.
	rivalExpiry = 15 * time.Second
	maxRivals   = 8 // per node
)

var errDuplicate = fmt.Errorf("another agent with this identity is running, so this data directory is a copy: %w: stop this agent, or empty its data directory and join under another name", forestall.ErrPermissionDenied)

// claimant is one agent that uses a node's identity.
type claimant struct {
	boot    string // Hello.boot_id; empty for earlier releases
	source  string // IP address from which it connects
	address string // its configured address; empty for the earliest release
}

func (c claimant) String() string {
	if c.source == "" || c.source == c.address {
		return c.address
	}
	return fmt.Sprintf("%s (connecting from %s)", c.address, c.source)
}

// restartOf reports whether c can only be a restart or a reconnection of other.
func (c claimant) restartOf(other claimant) bool {
	if c.boot == "" || other.boot == "" {
		return c.source == other.source && (c.address == other.address || c.address == "" || other.address == "")
	}
	return c.boot == other.boot && c.source == other.source
}

// ownership is the owner of one node, and the agents that were rejected in its favor.
type ownership struct {
	owner             claimant
	reported, renewed time.Time // zero if this leader has admitted no owner
	rivals            map[claimant]*rival
}

type rival struct {
	first, last time.Time // attempts
	overlaps    int       // attempts since the one before which the owner was active
	duplicate   bool
}

// nodeKey includes the public key, because a node that was removed may still use its name.
type nodeKey struct {
	node forestall.NodeID
	key  string
}

// owners is the state of one leadership. The zero value is that of a server that does not lead.
type owners struct {
	mu    sync.Mutex // guards all below
	since time.Time
	nodes map[nodeKey]*ownership
}

func (o *owners) reset(now time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.since, o.nodes = now, map[nodeKey]*ownership{}
}

// of returns the ownership of a node. mu is held.
func (o *owners) of(id nodeKey) *ownership {
	if o.nodes == nil {
		o.nodes = map[nodeKey]*ownership{}
	}
	if o.nodes[id] == nil {
		o.nodes[id] = &ownership{rivals: map[claimant]*rival{}}
	}
	return o.nodes[id]
}

// claim makes c the owner of a node, or returns why not. recorded is the node's address in the
// cluster state, and copied is Hello.copy.
func (o *owners) claim(id nodeKey, c claimant, recorded string, copied bool, now time.Time) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	n := o.of(id)
	maps.DeleteFunc(n.rivals, func(_ claimant, r *rival) bool { return now.Sub(r.last) > rivalExpiry })
	r := cmp.Or(n.rivals[c], &rival{first: now, last: now})
	active := n.reported
	if c.boot != n.owner.boot && c.boot != "" && n.renewed.After(active) {
		active = n.renewed
	}
	switch {
	case copied:
		r.duplicate = true
	case r.duplicate && c.boot == "": // an earlier release does not store that it is a copy
	case r.duplicate && c.boot != n.owner.boot && now.Sub(active) < ownerSilence:
	case n.reported.IsZero() && recorded != "" && c.address != "" && c.address != recorded && now.Sub(o.since) < ownerReturn:
	case n.reported.IsZero(), c.restartOf(n.owner), now.Sub(active) >= ownerSilence:
		n.owner, n.reported, n.renewed = c, now, time.Time{}
		delete(n.rivals, c)
		return nil
	case active.After(r.last):
		r.overlaps++
		r.duplicate = r.duplicate || r.overlaps >= duplicateAfter && now.Sub(r.first) >= ownerReturn
	}
	if r.last = now; len(n.rivals) < maxRivals {
		n.rivals[c] = r
	}
	if r.duplicate {
		return errDuplicate
	}
	return fmt.Errorf("node %s may still have another agent: %w", id.node, forestall.ErrUnavailable)
}

// relayed records the owner that the leader of the node's datacenter has admitted.
func (o *owners) relayed(id nodeKey, boot string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.of(id).owner.boot = boot
}

// hasBootID reports whether a node's owner is of a release that sends Hello.boot_id.
func (o *owners) hasBootID(id nodeKey) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.nodes[id] != nil && o.nodes[id].owner.boot != ""
}

// report notes a report from c.
func (o *owners) report(id nodeKey, c claimant, now time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if n := o.nodes[id]; n != nil && n.owner == c {
		n.reported = now
	}
}

// renew returns an error if a lease request does not come from the node's owner.
func (o *owners) renew(id nodeKey, boot, source string, now time.Time) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	n := o.nodes[id]
	if n == nil {
		return nil
	}
	if boot != "" && n.owner.boot != "" && boot != n.owner.boot {
		return errDuplicate
	}
	for c, r := range n.rivals {
		if r.duplicate && c.boot == boot && c.source == source && source != n.owner.source && now.Sub(r.last) <= rivalExpiry {
			return errDuplicate
		}
	}
	if boot != "" && boot == n.owner.boot {
		n.renewed = now
	}
	return nil
}

// alerts names the duplicates that are trying to connect.
func (o *owners) alerts(node func(forestall.NodeID) (forestall.Node, bool), now time.Time) (out []forestall.Alert) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for id, n := range o.nodes {
		var copies []string
		for c, r := range n.rivals {
			if r.duplicate && now.Sub(r.last) <= rivalExpiry {
				copies = append(copies, c.String())
			}
		}
		if len(copies) == 0 {
			continue
		}
		slices.Sort(copies)
		recorded, _ := node(id.node)
		out = append(out, forestall.Alert{
			Name: "DuplicateAgent", Severity: "critical", Node: id.node, Subject: string(id.node),
			Summary: fmt.Sprintf("node %s is at %s, but an agent at %s uses a copy of its data directory and is rejected; stop that agent, or see its log if the node has moved",
				id.node, cmp.Or(n.owner.String(), recorded.Address), strings.Join(slices.Compact(copies), " and ")),
		})
	}
	return out
}

// ownedStream is an agent's stream that fails at the hello message unless the agent owns its
// node. Nothing that a duplicate sends therefore reaches the cluster state.
type ownedStream struct {
	forestallpb.AgentLink_ConnectServer
	server   *Server
	caller   rpc.Caller
	claimant claimant
	greeted  bool
}

func (s *ownedStream) Recv() (*forestallpb.ConnectRequest, error) {
	m, err := s.AgentLink_ConnectServer.Recv()
	id := nodeKey{forestall.NodeID(s.caller.Name), s.caller.Key}
	if m.GetReport() != nil {
		s.server.owners.report(id, s.claimant, time.Now())
	}
	h := m.GetHello()
	if h == nil || s.greeted {
		return m, err
	}
	s.greeted = true
	state := s.server.node.State()
	n, known := state.Node(id.node)
	switch {
	case s.server.leases.Load() == nil: // this leader has not applied the log yet
		return nil, forestall.ErrNotLeader
	case known || !unheardOf(state, s.caller):
		if err := s.server.agents.admit(id.node, id.key, h, state); err != nil {
			return nil, err
		}
	}
	s.claimant = claimant{boot: fmt.Sprintf("%.64s", h.GetBootId()), source: peers.Host(s.caller.From), address: fmt.Sprintf("%.253s", h.GetAddress())}
	if err := s.server.owners.claim(id, s.claimant, n.Address, h.GetCopy(), time.Now()); err != nil {
		if errors.Is(err, errDuplicate) {
			s.SetTrailer(metadata.Pairs(convert.DuplicateTrailer, "true"))
		}
		return nil, err
	}
	return m, nil
}
