package situation

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

func (k *Group) Datacenter(m *Member) string { return k.DatacenterOf(m.Environment) }

func (k *Group) DatacenterOf(e forestall.EnvironmentID) string {
	if p := k.Environment(e); k.In.Federation != nil && p != nil {
		return FailureDomain(*p)[0]
	}
	return ""
}

// Distance is 1 for a move to another datacenter, and otherwise 0.
func (k *Group) Distance(from, to *Member) int {
	if k.In.Federation != nil && from != nil && to != nil && k.Datacenter(from) != k.Datacenter(to) {
		return 1
	}
	return 0
}

// CountsPerSite reports whether standbys are counted per datacenter. Even if its rules are
// alternatives, a cross-site group keeps the permanent standbys of each datacenter, because a
// local standby cannot replace a remote one.
func (k *Group) CountsPerSite() bool {
	return k.In.Federation != nil && !k.In.Spec.Optimized() && k.Copies == nil
}

// RuleSite returns the datacenter in which a rule currently places its standbys.
func (k *Group) RuleSite(r forestall.StandbyRule) string {
	if k.InSourceDomain(r.Environment) {
		return k.DatacenterOf(k.In.Spec.Home)
	}
	return k.DatacenterOf(r.Environment)
}

// siteFloor returns the number of permanent standbys for a datacenter.
func (k *Group) siteFloor(site string) (n int) {
	largest := map[string]int{}
	for _, r := range k.In.Spec.Standbys {
		if named := k.DatacenterOf(r.Environment); r.When.Always && k.MatchesKind(r) && k.RuleSite(r) == site && r.Count > largest[named] {
			n, largest[named] = n+r.Count-largest[named], r.Count
		}
	}
	return n
}

// allSiteFloors returns the number of permanent standbys, summed over all datacenters.
func (k *Group) allSiteFloors() (n int) {
	counted := map[string]bool{}
	for _, r := range k.In.Spec.Standbys {
		if site := k.RuleSite(r); !counted[site] {
			n, counted[site] = n+k.siteFloor(site), true
		}
	}
	return n
}

// WantsBack reports whether m is needed as a standby again, because the group or m's
// datacenter has too few, or because m is a declared copy.
func (k *Group) WantsBack(m *Member) bool {
	return k.StandbyCount() < max(1, k.Floor()) || k.CountsPerSite() && k.SiteSurplus(k.Datacenter(m)) < 0 ||
		k.completes(k.expectedCopies(), m)
}

// Superseded reports whether the group and the datacenter of m have enough ready standbys without m.
func (k *Group) Superseded(m *Member) bool {
	site := k.Datacenter(m)
	ready := slices.DeleteFunc(slices.Clone(k.Standbys), func(other *Member) bool { return k.Datacenter(other) != site })
	return len(k.Standbys) >= max(1, k.Floor()) && (!k.CountsPerSite() || len(ready) >= k.siteFloor(site)) && !k.completes(k.readyCopies(), m)
}

// SiteSurplus returns how many more standbys a datacenter has than its required minimum.
func (k *Group) SiteSurplus(site string) int {
	all := slices.Concat(k.Standbys, k.Provisioning, k.Returning())
	return len(slices.DeleteFunc(all, func(m *Member) bool { return k.Datacenter(m) != site })) - k.siteFloor(site)
}

// needsStandby reports whether the group has fewer standbys than rule r requires, or lacks a
// synchronous standby that r can provide.
func (k *Group) needsStandby(r forestall.StandbyRule) bool {
	if r.When.Always && r.Tier != forestall.Warm && k.StandbyCount() < k.Can.Sync.Standbys {
		return true
	}
	if k.CountsPerSite() && r.When.Always {
		return k.SiteSurplus(k.RuleSite(r)) < 0
	}
	return k.StandbyCount() < r.Count
}

// FloorStatus describes how many standbys are missing for a permanent standby rule.
func (k *Group) FloorStatus(r forestall.StandbyRule) string {
	if site := k.RuleSite(r); k.CountsPerSite() {
		return fmt.Sprintf("the group has %d of %d permanent standbys in %s", k.siteFloor(site)+k.SiteSurplus(site), k.siteFloor(site), site)
	}
	return fmt.Sprintf("the group has %d of %d permanent standbys", k.StandbyCount(), max(r.Count, k.Can.Sync.Standbys))
}
