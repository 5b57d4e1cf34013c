package reconcile

import (
	"context"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/routing"
	"github.com/forestall/forestall/server/fsm"
)

// recordTraffic commits which standbys may receive requests without having been activated.
func (l *Loop) recordTraffic(ctx context.Context, groups []forestall.GroupID) {
	s := l.cfg.State()
	var b batch
	for r := range s.ResourcesIn(groups) {
		if r.Traffic != forestall.NeverServed {
			continue
		}
		g, _ := s.Group(r.Group)
		seen := l.probed[r.ID]
		if seen.StandsIn || seen.Glass != "" || routing.Weight(g.Route, r.ID) > 0 || slices.Contains(l.cfg.Seen.Diversion(r.Group).Standbys, r.ID) {
			b.add(l.warn("traffic of a standby not committed", "resource", r.ID), fsm.NoteTraffic{Resource: r.ID})
		}
	}
	l.flush(ctx, &b)
}
