package policy

import (
	"encoding/json"
	"reflect"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/placement"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// trimmed returns the draft's snapshot without the nodes that did not affect the decision, so
// that stored decisions do not grow with the fleet. It returns the whole snapshot if the
// trimmed one would lead to a different decision.
func (d Draft) trimmed() situation.Snapshot {
	if !slices.ContainsFunc(d.in.Places, func(p situation.EnvironmentInfo) bool {
		return len(p.Nodes) > placement.MaxStoredNodes && p.Omitted.Nodes == 0
	}) {
		return d.in
	}
	in := d.in
	in.Places = nil
	text, err := json.Marshal(in)
	if err != nil {
		return d.in
	}
	named := map[forestall.NodeID]bool{d.Node: true, d.BaselineNode: true, d.avoided: true}
	for word, rest, _ := strings.Cut(string(text), `"`); rest != ""; word, rest, _ = strings.Cut(rest, `"`) {
		if !strings.HasPrefix(rest, ":") && !strings.ContainsAny(word, ",:{ ") { // members, probing nodes, pauses, maintenance and the spec
			named[forestall.NodeID(word)] = true
		}
	}
	for _, p := range d.in.Places {
		if len(p.Nodes) > placement.MaxStoredNodes && p.Omitted.Nodes == 0 {
			p = only(p, named)
		}
		in.Places = append(in.Places, p)
	}
	if !reflect.DeepEqual(NewDraft(in).Decision, d.Decision) {
		return d.in
	}
	return in
}

func only(p situation.EnvironmentInfo, keep map[forestall.NodeID]bool) situation.EnvironmentInfo {
	all := p.Nodes
	p.Nodes = nil
	for i := range all {
		if n := &all[i]; keep[n.ID] {
			p.Nodes = append(p.Nodes, *n)
		} else {
			p.Omitted.Nodes++
			p.Omitted.Slots += n.Slots
		}
	}
	return p
}
