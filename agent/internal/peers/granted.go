package peers

import (
	"slices"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// Granted remembers the positions that primaries send with their requests for peer lease grants. No
// leader receives their reports meanwhile, so the standbys' agents pass them on (docs/adr/0350).
// The zero value is empty and safe for concurrent use.
type Granted struct {
	mu     sync.Mutex
	groups map[forestall.GroupID][]grant // of the last forestall.RecentWrites, oldest first
	// contactAt is the first contact with a leader since the agent started, or granted a lease to a primary
	// whose position was unknown. completeSince is the first one that was storedWithin later.
	contactAt, completeSince time.Time
}

// storedWithin is how long a leader needs to store that grants were missed.
const storedWithin = 5 * time.Second

// NoteLeaderContact records a response from the leader.
func (g *Granted) NoteLeaderContact() {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case g.contactAt.IsZero():
		g.contactAt = time.Now()
	case g.completeSince.IsZero() && time.Since(g.contactAt) >= storedWithin:
		g.completeSince = time.Now()
	}
}

type grant struct {
	epoch    uint64
	position forestall.Position
	at       time.Time
}

func (g *Granted) note(group forestall.GroupID, epoch uint64, position forestall.Position) {
	if g == nil || !position.Known() {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if position == forestall.UnreportedPosition { // the earlier positions would pass for the primary's last ones
		delete(g.groups, group)
		g.contactAt, g.completeSince = time.Time{}, time.Time{}
		return
	}
	if g.groups == nil {
		g.groups = map[forestall.GroupID][]grant{}
	}
	recent := slices.DeleteFunc(g.groups[group], func(old grant) bool { return old.epoch != epoch || time.Since(old.at) > forestall.RecentWrites })
	g.groups[group] = append(recent, grant{epoch, position, time.Now()})
}

// Positions returns Granted and GrantsKnownFor of forestall.Observed for a member of group. It forgets the
// grants from before epoch.
func (g *Granted) Positions(group forestall.GroupID, epoch uint64) (_ forestall.StandbyPositions, knownFor forestall.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if !g.completeSince.IsZero() {
		knownFor = forestall.Duration(time.Since(g.completeSince).Truncate(time.Second))
	}
	recent := g.groups[group]
	if len(recent) == 0 || recent[0].epoch < epoch {
		delete(g.groups, group)
		return forestall.StandbyPositions{}, knownFor
	}
	return forestall.StandbyPositions{Required: recent[0].position, Primary: recent[len(recent)-1].position}, knownFor
}

// primaryPosition returns the last known position of the group's primary on this node, or zero.
func (cfg Config) primaryPosition(group forestall.GroupID) forestall.Position {
	if cfg.Latest == nil { // a lease holder runs no status checks
		return forestall.UnreportedPosition
	}
	resources := cfg.Assignment().Resources
	for i := range resources {
		if as := &resources[i]; as.Own && as.Resource.Group == group {
			if seen, _, err := cfg.Latest(as.Resource.ID); err == nil && seen.Data != nil && seen.Data.Role == forestall.RoleWriter {
				return seen.Data.Received
			}
		}
	}
	return forestall.Position{}
}
