package scheduler

import (
	"bytes"
	"encoding/json"
	"reflect"
	"slices"
	"strconv"

	"github.com/forestall/forestall/api/forestall"
)

// maxStoredNodes is the number of nodes above which an environment's node list is trimmed in a
// stored decision.
const maxStoredNodes = 8

// Omitted summarizes the nodes that were left out of a stored EnvironmentInfo.
type Omitted struct {
	Nodes int `json:"nodes"`
	Slots int `json:"slots"`
}

// trimmed returns the draft's snapshot without the nodes that did not affect the decision, so
// that stored decisions do not grow with the fleet. It returns the whole snapshot if the
// trimmed one would lead to a different decision.
func (d Draft) trimmed() Snapshot {
	if !slices.ContainsFunc(d.in.Places, func(p EnvironmentInfo) bool { return len(p.Nodes) > maxStoredNodes && p.Omitted.Nodes == 0 }) {
		return d.in
	}
	in := d.in
	in.Places = nil
	text, err := json.Marshal(in)
	if err != nil {
		return d.in
	}
	named := map[forestall.NodeID]bool{d.Node: true, d.BaselineNode: true, d.avoided: true}
	for word := range bytes.SplitSeq(text, []byte{'"'}) { // members, probing nodes, pauses, maintenance and the spec
		named[forestall.NodeID(word)] = true
	}
	for _, p := range d.in.Places {
		if len(p.Nodes) > maxStoredNodes && p.Omitted.Nodes == 0 {
			p = p.only(named)
		}
		in.Places = append(in.Places, p)
	}
	if !reflect.DeepEqual(draft(in).Decision, d.Decision) {
		return d.in
	}
	return in
}

func (p EnvironmentInfo) only(keep map[forestall.NodeID]bool) EnvironmentInfo {
	all := p.Nodes
	p.Nodes = nil
	for _, n := range all {
		if keep[n.ID] {
			p.Nodes = append(p.Nodes, n)
		} else {
			p.Omitted.Nodes++
			p.Omitted.Slots += n.Slots
		}
	}
	return p
}

// eligible formats the number of nodes that can host a resource, such as "2 of 5". The number
// is exact only for an environment with at most maxStoredNodes nodes.
func (p EnvironmentInfo) eligible(n int) string {
	total := len(p.Nodes) + p.Omitted.Nodes
	if n > 0 && total > maxStoredNodes {
		return "1 or more of " + strconv.Itoa(total)
	}
	return strconv.Itoa(n) + " of " + strconv.Itoa(total)
}
