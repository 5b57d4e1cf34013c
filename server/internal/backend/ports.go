package backend

import (
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/spec/discovered"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

// checkSecondPorts refuses a spec with which a router would newly listen on the TLS port of a database server on its node.
func checkSecondPorts(s fsm.State, spec forestall.GroupSpec) error {
	stored, _ := s.Group(spec.ID)
	check := func(routed, server, routedBefore, serverBefore forestall.GroupSpec) error {
		if node := portClash(s, routed, server); node != "" && portClash(s, routedBefore, serverBefore) == "" {
			return fmt.Errorf("group %s: %w: on %s, the router of %s and the TLS port of %s would both use port %d; change listen.address or the server's port",
				spec.ID, forestall.ErrInvalid, node, routed.ID, server.ID, discovered.SecondPort(server))
		}
		return nil
	}
	err := check(spec, spec, stored.Spec, stored.Spec)
	for other := range s.Groups() {
		if err == nil && other.Spec.ID != spec.ID {
			if err = check(spec, other.Spec, stored.Spec, other.Spec); err == nil {
				err = check(other.Spec, spec, other.Spec, stored.Spec)
			}
		}
	}
	return err
}

// portClash returns a node on which routed has a listener at the second port of server, or "".
func portClash(s fsm.State, routed, server forestall.GroupSpec) forestall.NodeID {
	port := discovered.SecondPort(server)
	atPort := func(l forestall.Listener) bool { return strings.HasSuffix(l.Address, fmt.Sprint(":", port)) }
	if port == 0 || !slices.ContainsFunc(routed.Listeners(), atPort) {
		return ""
	}
	for _, n := range hostsOf(s, server) {
		if facts.RoutesOn(&routed, n) {
			return n.ID
		}
	}
	return ""
}
