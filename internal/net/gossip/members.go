package gossip

import (
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/serf/serf"
)

// listLifetime bounds the age of a memberList. Serf sends no event when a member starts to leave,
// and can drop events when its queue is full.
const listLifetime = time.Second

// memberList is an immutable copy of serf's members. Making one of 5,000 takes milliseconds.
type memberList struct {
	sorted  []Member
	changes uint64 // Gossip.changes before the copy
	at      time.Time
}

// sortedMembers returns a list that the caller must not modify.
func (g *Gossip) sortedMembers() []Member {
	changes := g.changes.Load()
	if l := g.list.Load(); l != nil && l.changes == changes && time.Since(l.at) < listLifetime {
		return l.sorted
	}
	ms := g.serf.Members()
	all := make([]Member, len(ms))
	for i, m := range ms {
		all[i] = member(m)
	}
	all = current(all)
	g.list.Store(&memberList{all, changes, time.Now()})
	return all
}

// Members returns all known members, including this one, ordered by name.
func (g *Gossip) Members() []Member { return slices.Clone(g.sortedMembers()) }

// Member returns the named member, or false if it is unknown.
func (g *Gossip) Member(name string) (Member, bool) {
	all := g.sortedMembers()
	i, found := slices.BinarySearchFunc(all, name, func(m Member, name string) int { return strings.Compare(m.Name, name) })
	if !found {
		return Member{}, false
	}
	return all[i], true
}

// Alive reports whether gossip considers the named member alive.
func (g *Gossip) Alive(name string) bool {
	m, _ := g.Member(name)
	return m.Status == Alive
}

var statusOf = map[serf.MemberStatus]Status{
	serf.StatusAlive: Alive, serf.StatusLeaving: Leaving, serf.StatusLeft: Left, serf.StatusFailed: Failed,
}

func member(m serf.Member) Member {
	name, moves := parseAlias(m.Name)
	return Member{Name: name, Address: net.JoinHostPort(m.Addr.String(), strconv.Itoa(int(m.Port))), Tags: m.Tags, Status: statusOf[m.Status], moves: moves}
}
