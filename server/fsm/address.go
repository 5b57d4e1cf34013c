package fsm

import (
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// EventResourceAddress is the kind of event that SetAddress emits.
const EventResourceAddress = "resource.address"

// SetAddress records that a resource has followed its node to a new address, and updates
// the group's route. It is rejected while an operation of the group runs.
type SetAddress struct {
	Resource forestall.ResourceID
	Address  string // host:port
}

func (t *tx) setAddress(c SetAddress) error {
	r, ok := t.Resource(c.Resource)
	if !ok {
		return unknown("resource", c.Resource)
	}
	g, _ := t.Group(r.Group)
	switch o, running := t.Operation(g.Operation); {
	case c.Address == "":
		return badField("address", "", "specify the address that the resource listens on")
	case r.Address == c.Address:
		return nil
	case g.Recovery != nil:
		return t.recoveryError(g, "change the address of %s", r.ID)
	case running && o.State != forestall.AwaitingApproval: // a rollback would restore the old route
		return t.busyError(g, "change an address")
	}
	old := r.Address
	r.Address, r.Index = c.Address, t.index
	t.putResource(r)
	t.emitResource(EventResourceAddress, info, r, "%s is now at %s, was at %s", r.ID, r.Address, old)
	i := slices.IndexFunc(g.Route.Endpoints, func(e forestall.Endpoint) bool { return e.Resource == r.ID })
	if i < 0 {
		return nil
	}
	g, _ = t.Group(r.Group)
	g.Route.Endpoints = slices.Clone(g.Route.Endpoints)
	g.Route.Endpoints[i].Address = c.Address
	g.Route.Version++
	t.putGroupRecord(g)
	t.emitRoute(g.Route, "")
	return nil
}
