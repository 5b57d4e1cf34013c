package sites

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// Publish returns the commands that bring the federation log up to date with a datacenter's
// shared environments, their nodes and the holds on them. warnings describe what cannot be
// published.
func Publish(local, log fsm.State) (commands []fsm.Command, warnings []string) {
	self := local.DatacenterName()
	p := publisher{local: local, log: log, self: self, shared: map[forestall.EnvironmentID]bool{}, used: map[string]int{}, crossSite: map[string]int{}}
	for r := range local.Resources() {
		p.used["node "+string(r.Node)]++
		p.used[string(Qualified(self, r.Environment))]++
	}
	for r := range log.Resources() {
		p.crossSite["node "+string(r.Node)]++
		p.crossSite[string(r.Environment)]++
	}
	p.environments()
	p.nodes()
	p.holds()
	for e := range log.Environments() {
		switch _, name := Split(log.Federation(), e.ID); {
		case log.DatacenterOf(e.ID) != self || p.shared[e.ID]:
		case p.crossSite[string(e.ID)] > 0:
			p.warnings = append(p.warnings, fmt.Sprintf("%s has cross-site resources but is not shared, so they are not monitored; run in %s: forestall federation grant --share %s", e.ID, self, name))
		default:
			p.commands = append(p.commands, fsm.DeleteEnvironment{ID: e.ID})
		}
	}
	// A dry run keeps rejected commands out of the log.
	for _, c := range p.commands {
		next, err := Try(log, c)
		if err != nil {
			p.warnings = append(p.warnings, err.Error())
			continue
		}
		log, commands = next, append(commands, c)
	}
	return commands, p.warnings
}

// Try returns the state that the commands would lead to.
func Try(s fsm.State, commands ...fsm.Command) (fsm.State, error) {
	after, results, _ := s.Apply(s.Index()+1, fsm.Entry{Requests: []fsm.Request{{Actor: fsm.ActorLeader, Commands: commands}}})
	return after, results[0].Err
}

type publisher struct {
	local, log      fsm.State
	self            string
	shared          map[forestall.EnvironmentID]bool // by qualified name
	used, crossSite map[string]int                   // resources per node and environment
	commands        []fsm.Command
	warnings        []string
}

// room returns the part of a limit that local groups leave for cross-site groups. It is at
// least 1, as the state machine requires.
func (p *publisher) room(key string, limit int) int {
	return max(limit-p.used[key], p.crossSite[key], 1)
}

func (p *publisher) environments() {
	for _, id := range p.local.Federation().Environments {
		own, ok := p.local.Environment(id)
		if !ok {
			continue
		}
		e := forestall.Environment{ID: Qualified(p.self, id), FailureDomain: append([]string{p.self}, own.FailureDomain...), HourlyCost: own.HourlyCost}
		if len(own.FailureDomain) == 0 {
			e.FailureDomain = append(e.FailureDomain, string(id))
		}
		if own.Capacity > 0 {
			e.Capacity = p.room(string(e.ID), own.Capacity)
		}
		e.Failover = own.Failover
		p.shared[e.ID] = true
		old, _ := p.log.Environment(e.ID)
		if e.Index = old.Index; !reflect.DeepEqual(e, old) {
			p.commands = append(p.commands, fsm.PutEnvironment{Environment: e})
		}
	}
}

func (p *publisher) nodes() {
	for n := range p.log.Nodes() {
		own, exists := p.local.Node(n.ID)
		exists = exists && own.InstanceID == n.InstanceID
		if p.log.DatacenterOf(n.Environment) == p.self && (!exists || !p.shared[Qualified(p.self, own.Environment)]) {
			p.commands = append(p.commands, fsm.DeleteNode{ID: n.ID, Gone: !exists})
		}
	}
	for own := range p.local.Nodes() {
		old, known := p.log.Node(own.ID)
		n := old
		n.ID, n.Environment, n.Address, n.InstanceID, n.Key = own.ID, Qualified(p.self, own.Environment), own.Address, own.InstanceID, own.Key
		n.Slots, n.Version = p.room("node "+string(n.ID), own.Slots), own.Version
		n.Labels = own.Labels
		if !known {
			n.Peer = own.Peer
		}
		switch other := p.log.DatacenterOf(old.Environment); {
		case !p.shared[n.Environment]:
		case known && other != p.self:
			p.warnings = append(p.warnings, fmt.Sprintf("node %s of %s cannot run or route cross-site groups, because %s has a node of that name; join one of them under another name", n.ID, p.self, other))
		case !reflect.DeepEqual(n, old):
			p.commands = append(p.commands, fsm.PutNode{Node: n})
		}
	}
}

// holds copies the pause, maintenance and kill-switch settings on nodes and environments to
// the federation log. A fleet-wide setting is copied to each shared environment.
func (p *publisher) holds() {
	suffix := " in " + p.self
	var want []forestall.Hold
	find := func(all []forestall.Hold, h forestall.Hold) int {
		return slices.IndexFunc(all, func(o forestall.Hold) bool { return o.Mode == h.Mode && o.Scope == h.Scope && o.Name == h.Name })
	}
	add := func(h forestall.Hold, scope forestall.ScopeKind, name string) {
		h.Scope, h.Name, h.Actor = scope, name, h.Actor+suffix
		if find(want, h) < 0 && (h.Until.IsZero() || h.Until.After(p.log.Now())) {
			want = append(want, h)
		}
	}
	for _, h := range p.local.Holds() {
		if n, _ := p.log.Node(forestall.NodeID(h.Name)); h.Scope == forestall.ScopeNode && p.shared[n.Environment] {
			add(h, h.Scope, h.Name)
		}
		for _, e := range p.local.Federation().Environments {
			if id := Qualified(p.self, e); p.shared[id] && (h.Scope == forestall.ScopeFleet || h.Scope == forestall.ScopeEnvironment && h.Name == string(e)) {
				add(h, forestall.ScopeEnvironment, string(id))
			}
		}
	}
	have := p.log.Holds()
	for _, h := range want {
		if i := find(have, h); i < 0 || strings.HasSuffix(have[i].Actor, suffix) && !have[i].Until.Equal(h.Until) {
			p.commands = append(p.commands, fsm.SetHold{Hold: h})
		}
	}
	for _, h := range have {
		if strings.HasSuffix(h.Actor, suffix) && find(want, h) < 0 {
			p.commands = append(p.commands, fsm.LiftHold{Mode: h.Mode, Scope: h.Scope, Name: h.Name, Actor: h.Actor})
		}
	}
}

// Confirm is like Follow, and also settles the given unconfirmed names: it reserves those that the
// federation log has, and drops the others. log must be newer than the reports of these names.
func Confirm(local, log fsm.State, ids []forestall.GroupID) fsm.Federation {
	f := Follow(local, log)
	if log.Federation().ID != f.ID || log.Federation().Rebuilding {
		return f
	}
	for _, id := range ids {
		if _, exists := log.Group(id); exists || slices.Contains(log.Federation().InTransit(), id) {
			f.Shared = append(f.Shared, id)
		}
	}
	slices.Sort(f.Shared)
	f.Shared = slices.Compact(f.Shared)
	f.Unconfirmed = slices.DeleteFunc(f.Unconfirmed, func(id forestall.GroupID) bool { return slices.Contains(ids, id) })
	return f
}

// Follow returns a datacenter's federation record, updated from a copy of the federation log.
// It ignores a copy that is older than the last one. Dropping a reservation by mistake would
// release the group's writer from its lease.
func Follow(local, log fsm.State) fsm.Federation {
	f, source := local.Federation().Clone(), log.Federation()
	if source.ID != f.ID || log.Index() < f.Synced || source.Datacenter(local.DatacenterName()) == nil {
		return f
	}
	shared := slices.Concat(f.InTransit(), source.InTransit())
	if source.Rebuilding { // the log does not know all groups yet
		shared = append(shared, f.Shared...)
	}
	for g := range log.Groups() {
		shared = append(shared, g.Spec.ID)
	}
	shared = slices.DeleteFunc(shared, func(id forestall.GroupID) bool { _, own := local.Group(id); return own })
	slices.Sort(shared)
	shared = slices.Compact(shared)
	if f.Synced == 0 || !slices.Equal(shared, f.Shared) || !reflect.DeepEqual(f.Datacenters, source.Datacenters) {
		for _, d := range f.Datacenters {
			if source.Datacenter(d.Name) == nil {
				delete(f.Access, d.Name)
			}
		}
		f.Shared, f.Datacenters, f.Synced = shared, source.Datacenters, log.Index()
	}
	return f
}
