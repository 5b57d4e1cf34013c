package scheduler

import (
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// Federation is the planner's input for a cross-site group. The first element of each
// failure domain is then a datacenter.
type Federation struct {
	Automatic bool     `json:"automatic"`           // see fsm.Federation
	Evacuated []string `json:"evacuated,omitempty"` // datacenters
}

func federationOf(s fsm.State) *Federation {
	f := s.Federation()
	if !f.Log {
		return nil
	}
	out := &Federation{Automatic: f.Automatic}
	for _, d := range f.Datacenters {
		if d.Evacuation != nil {
			out.Evacuated = append(out.Evacuated, d.Name)
		}
	}
	return out
}

func (k *situation) datacenter(m *Member) string {
	if p := k.place(m.Environment); k.in.Federation != nil && p != nil {
		return path(*p)[0]
	}
	return ""
}

// distance is 1 for a move to another datacenter, and otherwise 0.
func (k *situation) distance(from, to *Member) int {
	if k.in.Federation != nil && from != nil && to != nil && k.datacenter(from) != k.datacenter(to) {
		return 1
	}
	return 0
}

// crossSite checks a move to another datacenter.
func crossSite(k *situation, p proposal) forestall.Guard {
	const name = "datacenter"
	f, asked, to := k.in.Federation, k.in.Asked, k.datacenter(p.dest)
	manual := p.kind == forestall.Failover && !f.Automatic
	switch {
	case asked == nil && p.kind != forestall.Failover && slices.Contains(f.Evacuated, to):
		return guard(name, false, to+" is evacuated", "a datacenter in service", "forestall datacenter evacuate "+to+" --cancel")
	case manual && asked == nil:
		return guard(name, false, "the federation has no witness, so a failover to "+to+" is manual", "a witness or a third datacenter",
			"run forestall group failover "+string(k.in.Spec.ID)+", or add a witness")
	case manual && k.in.Spec.WriterPolicy != forestall.Multi && !k.site(p.source).Connected && asked.PoweredOff != p.source.Node:
		return guard(name, false, fmt.Sprintf("without a witness, %s keeps writing while its datacenter is unreachable", p.source.Resource.ID), "a primary that has stopped",
			fmt.Sprintf("power off %s, then repeat the command with --powered-off %s", p.source.Node, p.source.Node))
	}
	return guard(name, true, "the group may move to "+to, "", "")
}

// siteGrace is how long the resources of a returning datacenter have to recover before they
// count towards storm mode.
const siteGrace = 2 * time.Minute

// exemptLostSites adjusts the storm mode commands of the federation log. Storm mode blocks
// failovers because their cause is unclear. If no node of a datacenter is reporting, the cause
// is known, and lease expiry fences its writers.
func exemptLostSites(commands []fsm.Command, storms map[forestall.EnvironmentID]bool, s fsm.State, v View, now time.Time) []fsm.Command {
	if !s.Federation().Log {
		return commands
	}
	reporting, settled := map[string]bool{}, map[string]bool{}
	for n := range s.Nodes() {
		if seen := v.Nodes[n.ID]; seen.Connected {
			site := s.DatacenterOf(n.Environment)
			reporting[site], settled[site] = true, settled[site] || now.Sub(seen.Since) > siteGrace
		}
	}
	var clears []fsm.Command
	for _, storm := range s.Storms() {
		if site := s.DatacenterOf(storm.Environment); !reporting[site] && now.Sub(v.Since) > evidenceTTL {
			clears = append(clears, fsm.ClearStorm{Environment: storm.Environment, Actor: fsm.ActorLeader, Reason: "datacenter " + site + " is lost"})
		}
	}
	return append(clears, slices.DeleteFunc(commands, func(c fsm.Command) bool {
		latch, ok := c.(fsm.LatchStorm)
		if !ok || settled[s.DatacenterOf(latch.Storm.Environment)] {
			return false
		}
		delete(storms, latch.Storm.Environment)
		return true
	})...)
}
