package rpc

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
)

// checkHostNames denies a new entry of listen.hosts that overlaps an entry of a group outside
// the caller's scope. A more specific entry would take that group's clients, and a less specific
// one would get them whenever that group has no route.
func checkHostNames(c Caller, need Access, s State, req proto.Message) error {
	r, ok := req.(interface{ GetSpec() *forestallpb.GroupSpec })
	if !ok || !c.Limited(need) {
		return nil
	}
	for _, name := range addedHostNames(s, r.GetSpec()) {
		for other := range s.Groups() {
			l := other.Spec.Listen
			if l == nil || !sharesAddress(l, r.GetSpec().GetListen()) || !slices.ContainsFunc(l.Hosts, func(h string) bool { return hostCovers(h, name) || hostCovers(name, h) }) {
				continue
			}
			if !c.hasRole(need, func(b forestall.RoleBinding) bool {
				return limitedRole{b, s, c.Datacenter}.group(string(other.Spec.ID))
			}) {
				return fmt.Errorf("listen.hosts: %w: %q overlaps a name of another group on %s, and the access of %s is limited to: %s; use another name, or ask an operator of both groups to add it",
					forestall.ErrPermissionDenied, name, l.Address, c.Name, c.Scope)
			}
		}
	}
	return nil
}

func sharesAddress(a *forestall.ListenSpec, b *forestallpb.ListenSpec) bool {
	return slices.ContainsFunc([]string{a.Address, a.RedirectFrom}, func(at string) bool {
		return at != "" && (at == b.GetAddress() || at == b.GetRedirectFrom())
	})
}

// addedHostNames returns the names of spec that its group does not serve yet on the same
// addresses, paths and nodes.
func addedHostNames(s State, spec *forestallpb.GroupSpec) []string {
	g, _ := s.Group(forestall.GroupID(spec.GetId()))
	old, next := g.Spec.Listen, spec.GetListen()
	if old == nil || old.Address != next.GetAddress() || old.RedirectFrom != next.GetRedirectFrom() || !slices.Equal(old.Paths, next.GetPaths()) ||
		!slices.EqualFunc(old.Nodes, next.GetNodes(), func(a forestall.NodeID, b string) bool { return string(a) == b }) {
		return next.GetHosts()
	}
	return slices.DeleteFunc(slices.Clone(next.GetHosts()), func(name string) bool { return slices.Contains(old.Hosts, name) })
}

// hostCovers reports whether pattern matches every host name that entry matches.
func hostCovers(pattern, entry string) bool {
	pattern, entry = forestall.CanonicalHost(pattern), forestall.CanonicalHost(entry)
	suffix, wildcard := strings.CutPrefix(pattern, "*")
	return pattern == entry || wildcard && strings.HasSuffix(entry, suffix)
}
