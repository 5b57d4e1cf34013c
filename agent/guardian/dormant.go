//go:build linux

package guardian

import (
	"math/rand/v2"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// dormantAfter is far longer than a lease request can be in flight.
const dormantAfter = 5 * time.Minute

// dormantGroup is what remains of a group without a lease or peer grant on this node, such
// as a deleted one. Its epochs are kept permanently, to reject late tasks and grants, but it
// is left out of the periodic lease check and of the Page.
type dormantGroup struct{ epoch, revoked, noPeerGrants uint64 }

func (d dormantGroup) group() Group {
	return Group{Epoch: d.epoch, Burned: d.revoked, Withheld: d.noPeerGrants}
}

// use records a request for a group, and reactivates the group if it is dormant. Reactivation
// invalidates earlier lease tickets, as a restart of the guardian does. g.mu is held.
func (g *Guardian) use(id forestall.GroupID) {
	if d, ok := g.dormant[id]; ok {
		delete(g.dormant, id)
		g.groups[id] = d.group().Init(rand.Uint64())
	}
	delete(g.idleSince, id)
}

// retireIdle makes unused groups dormant. g.mu is held, and all changes are on disk.
func (g *Guardian) retireIdle() {
	now := g.cfg.Clock()
	for id, s := range g.groups {
		d := dormantGroup{s.Epoch, s.Burned, s.Withheld}
		switch since, idle := g.idleSince[id]; {
		case s.peerGrantUnknown || s.unknownFields != "" || differsOnDisk(s.Advance(now), d.group()):
		case !idle:
			g.idleSince[id] = now.Mono
		case now.Mono-since > dormantAfter:
			g.dormant[id] = d
			delete(g.groups, id)
			delete(g.idleSince, id)
		}
	}
}
