package fsm

import (
	"github.com/forestall/forestall/api/forestall"
)

// keepsRelaying reports whether the router relays a group's connections although it has a gRPC probe.
func (s State) keepsRelaying(id forestall.GroupID) bool {
	g, known := s.Group(id)
	return known && s.Has(keptRelaying) && !g.Timing.LongDefaults
}

// restoreRelaying corrects the routes of earlier groups that were published at feature version 7.
func (t *tx) restoreRelaying() {
	for _, id := range t.GroupIDs() {
		if g, _ := t.Group(id); g.Route.Listen.Protocol == forestall.ProtocolDetect {
			t.applyListen(id)
		}
	}
}

// offerTLS updates the routes of the PostgreSQL groups whose routers begin to offer TLS at SafeDefaults.
func (t *tx) offerTLS() {
	for _, id := range t.GroupIDs() {
		if g, _ := t.Group(id); g.Spec.OffersTLS() {
			t.applyListen(id)
		}
	}
}

// needsNewDefaults reports whether a spec would change its meaning in a group that keeps the early defaults.
func needsNewDefaults(spec forestall.GroupSpec) bool {
	_, usesDefault := spec.WithDefaultStatus(200)
	return spec.ImpliesGRPC() || usesDefault
}
