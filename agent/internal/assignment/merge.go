package assignment

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/forestallpb"
)

// withKeptGroups returns m with the entries of last for the groups that m lists under keep.
// Servers keep the groups whose current state they do not know, for example after a restore
// (docs/adr/0150).
func withKeptGroups(m, last *forestallpb.Assignment) *forestallpb.Assignment {
	if len(m.GetKeep()) == 0 {
		return m
	}
	return merged(m, last, func(group string) bool { return slices.Contains(m.GetKeep(), group) })
}

// ExpandDelta returns the whole assignment that m describes. If m is a delta, last must be
// the previous whole assignment that the agent received.
func ExpandDelta(m, last *forestallpb.Assignment) *forestallpb.Assignment {
	if len(m.GetChangedGroups()) == 0 {
		return m
	}
	changed := map[string]bool{}
	for _, group := range m.GetChangedGroups() {
		changed[group] = true
	}
	whole := merged(m, last, func(group string) bool { return !changed[group] })
	whole.ChangedGroups = nil
	return whole
}

// merged returns a copy of assignment m, plus the entries of the previous assignment last for
// the groups that kept selects.
func merged(m, last *forestallpb.Assignment, kept func(group string) bool) *forestallpb.Assignment {
	m = proto.CloneOf(m)
	for _, r := range last.GetResources() {
		if kept(r.GetResource().GetGroup()) {
			m.Resources = append(m.Resources, r)
		}
	}
	for _, r := range last.GetRoutes() {
		if kept(r.GetGroup()) {
			m.Routes = append(m.Routes, r)
		}
	}
	for _, g := range last.GetLeased() {
		if kept(g) {
			m.Leased = append(m.Leased, g)
		}
	}
	for _, g := range last.GetAdaptive() {
		if kept(g) {
			m.Adaptive = append(m.Adaptive, g)
		}
	}
	for _, e := range last.GetAvoided() {
		if kept(e.GetGroup()) {
			m.Avoided = append(m.Avoided, e)
		}
	}
	for _, x := range last.GetMembers() {
		if kept(x.GetGroup()) {
			m.Members = append(m.Members, x)
		}
	}
	return m
}

// overlay merges the cross-site assignment into the local one. It replaces only the groups
// that local lists under keep, and only if the previous assignment last has no newer version
// of them.
func overlay(local, crossSite, last *forestallpb.Assignment) *forestallpb.Assignment {
	if len(local.GetKeep()) == 0 && len(crossSite.GetFederationCa()) == 0 {
		return local
	}
	kept := func(groups []string) []string {
		return slices.DeleteFunc(slices.Clone(groups), func(g string) bool { return !slices.Contains(local.GetKeep(), g) })
	}
	m := proto.CloneOf(local)
	m.CrossSite, m.FederationCa, m.FederationRevision = kept(last.GetCrossSite()), last.GetFederationCa(), last.GetFederationRevision()
	m.Datacenter = cmp.Or(crossSite.GetDatacenter(), last.GetDatacenter())
	// A cross-site assignment with revision 0 comes from the local leader, for a node that is
	// not shared with other datacenters.
	revision := crossSite.GetRevision()
	outdated := len(m.CrossSite) > 0 && revision != 0 && revision < m.FederationRevision
	if crossSite == nil || outdated {
		return m
	}
	groups := kept(crossSite.GetCrossSite())
	replaced := func(group string) bool { return slices.Contains(groups, group) }
	m.Resources = slices.DeleteFunc(m.Resources, func(r *forestallpb.AssignedResource) bool { return replaced(r.GetResource().GetGroup()) })
	m.Routes = slices.DeleteFunc(m.Routes, func(r *forestallpb.Route) bool { return replaced(r.GetGroup()) })
	m.Members = slices.DeleteFunc(m.Members, func(x *forestallpb.Member) bool { return replaced(x.GetGroup()) })
	m.Avoided = slices.DeleteFunc(m.Avoided, func(e *forestallpb.AvoidedEndpoint) bool { return replaced(e.GetGroup()) })
	m.Leased, m.Adaptive = slices.DeleteFunc(m.Leased, replaced), slices.DeleteFunc(m.Adaptive, replaced)
	m.Keep = groups
	m = withKeptGroups(m, crossSite)
	m.Keep, m.FederationCa, m.FederationRevision = local.GetKeep(), crossSite.GetFederationCa(), crossSite.GetRevision()
	m.CrossSite = slices.Compact(slices.Sorted(slices.Values(append(m.CrossSite, groups...))))
	return m
}
