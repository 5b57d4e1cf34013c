package fsm

import (
	"cmp"
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// NodeSlots is the capacity of a node and the number of resources on it.
type NodeSlots struct {
	Node        forestall.NodeID
	Slots, Used int
	Labels      forestall.Labels
}

// Occupancy lists the nodes of an environment by ID. The caller must not modify the list.
func (s State) Occupancy(e forestall.EnvironmentID) []NodeSlots {
	list, _ := s.occupancy.get(string(e))
	return list
}

// NodeCount returns the number of nodes.
func (s State) NodeCount() int { return s.nodes.len() }

func (s *State) putNodeRecord(n forestall.Node) {
	if old, _ := s.Node(n.ID); old.Environment != n.Environment {
		s.unindexNode(n.ID)
	}
	s.nodes.put(string(n.ID), n)
	s.indexNode(n.ID)
	if n.Recovery == forestall.NodeAwaited {
		s.awaited.put(string(n.ID), n.ID)
	} else {
		s.awaited.del(string(n.ID))
	}
}

// indexNode updates the occupancy after a change to a node or its resources.
func (s *State) indexNode(id forestall.NodeID) {
	if n, known := s.Node(id); known {
		s.replaceSlots(n, NodeSlots{id, n.Slots, s.UsedSlots(id), n.Labels})
	}
}

func (s *State) unindexNode(id forestall.NodeID) {
	s.awaited.del(string(id))
	if n, known := s.Node(id); known {
		s.replaceSlots(n)
	}
}

// replaceSlots inserts, replaces or removes a node's entry in a copy of its environment's list.
func (s *State) replaceSlots(n forestall.Node, with ...NodeSlots) {
	list := s.Occupancy(n.Environment)
	from, found := slices.BinarySearchFunc(list, n.ID, func(e NodeSlots, id forestall.NodeID) int { return cmp.Compare(e.Node, id) })
	to := from
	if found {
		to++
	}
	if slices.Equal(list[from:to], with) {
		return
	}
	if list = slices.Concat(list[:from], with, list[to:]); len(list) > 0 {
		s.occupancy.put(string(n.Environment), list)
	} else {
		s.occupancy.del(string(n.Environment))
	}
}
