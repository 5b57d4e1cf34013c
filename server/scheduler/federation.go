package scheduler

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// Federation is the planner's input for a cross-site group. The first element of each
// failure domain is then a datacenter.
type Federation struct {
	Automatic bool     `json:"automatic"`           // see fsm.Federation
	Evacuated []string `json:"evacuated,omitempty"` // datacenters
	Grants    *Grants  `json:"grants,omitempty"`
	// Delegate is the datacenter that may be managing the group. DelegateOff is true if an operator
	// has confirmed that it is powered off, and none of its nodes is reporting.
	Delegate    string `json:"delegate,omitempty"`
	DelegateOff bool   `json:"delegate_off,omitempty"`
}

func federationOf(s fsm.State, g forestall.Group) *Federation {
	f := s.Federation()
	if !f.Log {
		return nil
	}
	delegation, _ := s.Delegated(g.Spec.ID)
	out := &Federation{Automatic: f.Automatic, Grants: grantsOf(s, g), Delegate: delegation.Datacenter}
	for _, d := range f.Datacenters {
		if d.Evacuation != nil {
			out.Evacuated = append(out.Evacuated, d.Name)
		}
	}
	return out
}

func (k *situation) datacenter(m *Member) string { return k.datacenterOf(m.Environment) }

func (k *situation) datacenterOf(e forestall.EnvironmentID) string {
	if p := k.environment(e); k.in.Federation != nil && p != nil {
		return failureDomain(*p)[0]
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

// countsPerSite reports whether standbys are counted per datacenter. Even if its rules are
// alternatives, a cross-site group keeps the permanent standbys of each datacenter, because a
// local standby cannot replace a remote one.
func (k *situation) countsPerSite() bool {
	return k.in.Federation != nil && !k.in.Spec.Optimized() && k.copies == nil
}

// ruleSite returns the datacenter in which a rule currently places its standbys.
func (k *situation) ruleSite(r forestall.StandbyRule) string {
	if k.inSourceDomain(r.Environment) {
		return k.datacenterOf(k.in.Spec.Home)
	}
	return k.datacenterOf(r.Environment)
}

// siteFloor returns the number of permanent standbys for a datacenter.
func (k *situation) siteFloor(site string) (n int) {
	largest := map[string]int{}
	for _, r := range k.in.Spec.Standbys {
		if named := k.datacenterOf(r.Environment); r.When.Always && k.matchesKind(r) && k.ruleSite(r) == site && r.Count > largest[named] {
			n, largest[named] = n+r.Count-largest[named], r.Count
		}
	}
	return n
}

// allSiteFloors returns the number of permanent standbys, summed over all datacenters.
func (k *situation) allSiteFloors() (n int) {
	counted := map[string]bool{}
	for _, r := range k.in.Spec.Standbys {
		if site := k.ruleSite(r); !counted[site] {
			n, counted[site] = n+k.siteFloor(site), true
		}
	}
	return n
}

// wantsBack reports whether m is needed as a standby again, because the group or m's
// datacenter has too few, or because m is a declared copy.
func (k *situation) wantsBack(m *Member) bool {
	return k.standbyCount() < max(1, k.floor()) || k.countsPerSite() && k.siteSurplus(k.datacenter(m)) < 0 ||
		k.completes(k.expectedCopies(), m)
}

// superseded reports whether the group and the datacenter of m have enough ready standbys without m.
func (k *situation) superseded(m *Member) bool {
	site := k.datacenter(m)
	ready := slices.DeleteFunc(slices.Clone(k.standby), func(other *Member) bool { return k.datacenter(other) != site })
	return len(k.standby) >= max(1, k.floor()) && (!k.countsPerSite() || len(ready) >= k.siteFloor(site)) && !k.completes(k.readyCopies(), m)
}

// siteSurplus returns how many more standbys a datacenter has than its required minimum.
func (k *situation) siteSurplus(site string) int {
	all := slices.Concat(k.standby, k.provisioning, k.returning())
	return len(slices.DeleteFunc(all, func(m *Member) bool { return k.datacenter(m) != site })) - k.siteFloor(site)
}

// needsStandby reports whether the group has fewer standbys than rule r requires, or lacks a
// synchronous standby that r can provide.
func (k *situation) needsStandby(r forestall.StandbyRule) bool {
	if r.When.Always && r.Tier != forestall.Warm && k.standbyCount() < k.can.Sync.Standbys {
		return true
	}
	if k.countsPerSite() && r.When.Always {
		return k.siteSurplus(k.ruleSite(r)) < 0
	}
	return k.standbyCount() < r.Count
}

// floorStatus describes how many standbys are missing for a permanent standby rule.
func (k *situation) floorStatus(r forestall.StandbyRule) string {
	if site := k.ruleSite(r); k.countsPerSite() {
		return fmt.Sprintf("the group has %d of %d permanent standbys in %s", k.siteFloor(site)+k.siteSurplus(site), k.siteFloor(site), site)
	}
	return fmt.Sprintf("the group has %d of %d permanent standbys", k.standbyCount(), max(r.Count, k.can.Sync.Standbys))
}

// crossSite is the guard for a move to another datacenter.
func crossSite(k *situation, p proposal) forestall.Guard {
	const name = "datacenter"
	if !moves(p.kind) || k.distance(p.source, p.dest) == 0 {
		return forestall.Guard{}
	}
	f, asked, to := k.in.Federation, k.in.Asked, k.datacenter(p.dest)
	manual := p.kind == forestall.Failover && !f.Automatic
	switch {
	case asked == nil && p.kind != forestall.Failover && slices.Contains(f.Evacuated, to):
		return guard(name, false, to+" is evacuated", "a datacenter in service", "forestall datacenter evacuate "+to+" --cancel")
	case manual && asked == nil:
		return guard(name, false, "the federation has no witness, so a failover to "+to+" is manual", "a witness or a third datacenter",
			"run forestall group failover "+string(k.in.Spec.ID)+", or add a witness")
	case manual && !k.multiWriter() && !k.node(p.source).Connected && asked.PoweredOff != p.source.Node:
		return guard(name, false, fmt.Sprintf("without a witness, %s keeps writing while its datacenter is unreachable", p.source.ID), "a primary that has stopped",
			k.powerOffAdvice(p.source))
	}
	return guard(name, true, "the group may move to "+to, "", "")
}
