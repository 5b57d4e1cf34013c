package federation

import (
	"slices"

	"github.com/forestall/forestall/server/consensus"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/federation/wan"
)

// A clone or a rehearsed restore has a datacenter's keys, so a certificate does not show that a server
// is the datacenter's. It must also have a listed address, or a copy of the log (docs/adr/0309).

// displaced reports whether this server was restored on hosts that the federation does not list.
func (p *Participant) displaced() bool {
	d := p.record().Datacenter(p.name())
	if d == nil || slices.ContainsFunc(append(p.local.Addresses(), p.cfg.Address), func(a string) bool { return slices.Contains(d.Servers, a) }) {
		return false
	}
	stored, _ := p.readMembership() // prepare reports an error
	return stored.ID == ""
}

// mayTakePart reports whether this server may contact the federation. After a move, its own
// datacenter must accept the new address first.
func (p *Participant) mayTakePart() bool {
	moving := slices.ContainsFunc(p.local.Raft.Servers(), func(m consensus.Server) bool { return m.ID == p.local.ID && m.Previous != "" })
	return !moving && !p.displaced()
}

// belongs reports whether a member of the WAN pool is a server of the datacenter that it names.
func (p *Participant) belongs(record fsm.Federation, log *logReplica, m wan.Member) bool {
	d := record.Datacenter(m.Datacenter)
	return d != nil && (slices.Contains(d.Servers, m.Address) || m.Datacenter == p.name() && slices.Contains(p.local.Addresses(), m.Address) ||
		slices.ContainsFunc(log.Raft.Servers(), func(s consensus.Server) bool { return string(s.ID) == m.ID() }))
}
