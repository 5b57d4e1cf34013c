package consensus

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/forestall/forestall/api/forestall"
)

// Server describes a member of the Raft cluster.
type Server struct {
	ID      forestall.ServerID
	Address string // Raft address as host:port
	// Previous is the address in the member list, if the server has moved since it was recorded.
	Previous string
	Voter    bool // false until the server has been stable for Config.StableAfter, and after a long absence
	Leader   bool
	// Contact is the time since the server last responded to the leader. It is 0 for the
	// leader itself, and negative if there was no response or this node is not the leader.
	Contact time.Duration
	// Absent is true if the server has stored no entry for a while, although it lacks some or does not
	// respond. Only the leader knows it.
	Absent bool
	// WriteError is why the server cannot write its log, or empty. Only the leader knows it for
	// other servers.
	WriteError string
}

// absentAfter is longer than a slow write or a reconnection.
const absentAfter = 5 * time.Second

// HasState reports whether this server has ever been part of a cluster.
func (n *Node) HasState() (bool, error) {
	if n.raft.LastIndex() > 0 {
		return true, nil
	}
	snaps, err := n.stores.Snapshots.List()
	if err != nil {
		return false, fmt.Errorf("list snapshots: %w", err)
	}
	return len(snaps) > 0, nil
}

// Bootstrap sets a new cluster's initial member list, which must include this server.
// All servers must pass the same list. An existing list is never changed: Bootstrap
// then returns nil if it has the same members, and ErrExists otherwise.
func (n *Node) Bootstrap(servers []Server) error {
	var c raft.Configuration
	for _, s := range servers {
		c.Servers = append(c.Servers, raft.Server{ID: raft.ServerID(s.ID), Address: raft.ServerAddress(s.Address), Suffrage: raft.Voter})
	}
	slices.SortFunc(c.Servers, func(a, b raft.Server) int { return cmp.Compare(a.ID, b.ID) })
	err := n.raft.BootstrapCluster(c).Error()
	if !errors.Is(err, raft.ErrCantBootstrap) {
		if err != nil {
			return fmt.Errorf("bootstrap: %w", err)
		}
		return nil
	}
	have := n.configuration().Servers
	same := slices.EqualFunc(have, c.Servers, func(a, b raft.Server) bool { return a.ID == b.ID && a.Address == b.Address })
	if !same && len(have) > 0 { // a server that has voted cannot bootstrap, and gets the list from the leader
		return fmt.Errorf("bootstrap: this server belongs to a cluster with different members (%s): %w", names(have), forestall.ErrExists)
	}
	return nil
}

func names(servers []raft.Server) string {
	s := ""
	for i, v := range servers {
		if i > 0 {
			s += ", "
		}
		s += string(v.ID)
	}
	return s
}

// configuration returns the latest member list, sorted by ID. It may not be committed yet.
func (n *Node) configuration() raft.Configuration {
	latest := n.raft.GetConfiguration().Configuration()
	c := latest.Clone()
	slices.SortFunc(c.Servers, func(a, b raft.Server) int { return cmp.Compare(a.ID, b.ID) })
	return c
}

func (n *Node) voters() []raft.Server {
	return slices.DeleteFunc(n.configuration().Servers, func(s raft.Server) bool {
		return s.Suffrage != raft.Voter || s.ID == raft.ServerID(n.cfg.ID)
	})
}

// Servers returns the cluster's members, ordered by ID.
func (n *Node) Servers() []Server {
	leader, _ := n.Leader()
	tenure := n.tenure.Load()
	leading := tenure != nil
	var out []Server
	for _, s := range n.configuration().Servers {
		v := Server{
			ID: forestall.ServerID(s.ID), Address: string(n.cfg.locate(s.ID, s.Address)), Voter: s.Suffrage == raft.Voter,
			Leader: forestall.ServerID(s.ID) == leader, Contact: -1, WriteError: n.writeError(s.ID),
		}
		if v.Address != string(s.Address) {
			v.Previous = string(s.Address)
		}
		if leading && v.ID == n.cfg.ID {
			v.Contact = 0
		} else if c, ok := n.trans.contact(s.ID); leading {
			if v.Absent = min(time.Since(tenure.began), time.Since(c.storing)) > absentAfter; ok {
				v.Contact = time.Since(c.at)
			}
		}
		out = append(out, v)
	}
	return out
}

func (n *Node) server(id forestall.ServerID) (Server, bool) {
	all := n.Servers()
	i := slices.IndexFunc(all, func(s Server) bool { return s.ID == id })
	if i < 0 {
		return Server{}, false
	}
	return all[i], true
}

// AddServer adds a server as a non-voter, or updates a member's address. The server
// becomes a voter once it is stable. A member may take the address of another, so the caller
// must have verified who is there. AddServer must be called on the leader.
func (n *Node) AddServer(ctx context.Context, id forestall.ServerID, address string) error {
	t := n.tenure.Load()
	if t == nil {
		return fmt.Errorf("add server %s: %w", id, forestall.ErrNotLeader)
	}
	_, member := n.server(id)
	for _, s := range n.configuration().Servers {
		switch {
		case s.Address != raft.ServerAddress(address):
		case s.ID == raft.ServerID(id):
			return nil
		case member:
			if err := n.vacate(ctx, s.ID); err != nil {
				return err
			}
		default:
			return fmt.Errorf("add server %s: server %s already uses address %s; remove it first: %w", id, s.ID, address, forestall.ErrConflict)
		}
	}
	err := n.await(ctx, func() error {
		return n.raft.AddNonvoter(raft.ServerID(id), raft.ServerAddress(address), 0, enqueueTimeout).Error()
	})
	return n.changeError(fmt.Sprintf("add server %s", id), err)
}

// RemoveServer removes a member permanently. Its ID must not be reused with the old
// data. The call is rejected unless a majority of the remaining voters responded
// recently. If id is the leader, it transfers leadership and returns ErrNotLeader, and
// the caller should retry on the new leader.
func (n *Node) RemoveServer(ctx context.Context, id forestall.ServerID) error {
	what := fmt.Sprintf("remove server %s", id)
	if !n.Leading() {
		return fmt.Errorf("%s: %w", what, forestall.ErrNotLeader)
	}
	s, ok := n.server(id)
	if !ok {
		return fmt.Errorf("%s: %w", what, forestall.ErrUnknown)
	}
	if s.Voter {
		left, responding := 0, 0
		for _, v := range n.Servers() {
			if v.ID == id || !v.Voter {
				continue
			}
			left++
			if v.Contact >= 0 && v.Contact < 2*n.timing.heartbeat && v.WriteError == "" {
				responding++
			}
		}
		if responding < left/2+1 {
			return fmt.Errorf("%s: %d voters would remain and only %d are responding, too few for a quorum: %w", what, left, responding, forestall.ErrRefused)
		}
	}
	if id == n.cfg.ID {
		if err := n.TransferLeadership(ctx, ""); err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
		return fmt.Errorf("%s: leadership was transferred: %w", what, forestall.ErrNotLeader)
	}
	return n.changeError(what, n.await(ctx, func() error {
		return n.raft.RemoveServer(raft.ServerID(id), 0, enqueueTimeout).Error()
	}))
}

// changeError wraps the error of a membership change in the matching sentinel error.
func (n *Node) changeError(what string, err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return fmt.Errorf("%s: %w: %w", what, forestall.ErrOutcomeUnknown, err)
	}
	return fmt.Errorf("%s: %w: %w", what, classifyError(err), err)
}
