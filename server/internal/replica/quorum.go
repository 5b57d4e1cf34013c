package replica

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall"
)

// Quorum counts the voters, and records whether there is a leader.
type Quorum struct {
	voters     int
	alive      int // according to gossip, and able to write
	unwritable int
	led        bool
}

// Quorum returns the state of the voters, as this server sees it.
func (s *Replica) Quorum() Quorum {
	leader, _ := s.Raft.Leader()
	q := Quorum{led: leader != ""}
	for _, m := range s.Raft.Servers() {
		if !m.Voter {
			continue
		}
		q.voters++
		if m.WriteError != "" {
			q.unwritable++
		} else if s.Alive(m.ID) {
			q.alive++
		}
	}
	return q
}

// AtRisk reports that one more server lost would stop decisions: also while all two
// voters live, and a third is yet to get its vote.
func (q Quorum) AtRisk() bool {
	return !q.Lost() && q.voters > 1 && q.alive <= q.voters/2+1
}

// Lost reports that nothing can be committed, and that no election can change that. A leader
// has a majority whatever gossip reports, unless that includes servers that cannot write.
func (q Quorum) Lost() bool {
	return (!q.led || q.unwritable > 0) && q.voters > 0 && q.alive <= q.voters/2
}

// FiringAlerts is what fires, as far as this server has heard.
func (s *Replica) FiringAlerts() []forestall.Alert {
	var out []forestall.Alert
	if s.Quorum().Lost() { // nobody can agree on it, so each says it
		out = append(out, forestall.Alert{Name: "QuorumLost", Severity: "critical", Summary: "quorum is LOST: no failover or other change is possible; agents continue with their last assignments"})
	}
	for _, a := range s.Raft.State().Alerts() {
		if a.Ended.IsZero() {
			out = append(out, a)
		}
	}
	for _, a := range s.WriteAlerts() { // it cannot be committed if a majority is affected
		if !slices.ContainsFunc(out, func(known forestall.Alert) bool { return known.Key() == a.Key() }) {
			out = append(out, a)
		}
	}
	return out
}

// WriteErrorRemedy is the advice for a server that cannot write its log.
const WriteErrorRemedy = "free space in its data_dir or repair the disk; it then recovers without a restart"

// WriteAlerts names the servers that cannot write their Raft log, as far as this one knows.
func (s *Replica) WriteAlerts() (out []forestall.Alert) {
	for _, m := range s.Raft.Servers() {
		if m.WriteError != "" {
			out = append(out, forestall.Alert{
				Name: "ServerCannotWrite", Severity: "critical", Subject: string(m.ID),
				Summary: fmt.Sprintf("server %s cannot write its Raft log: %.300s; %s", m.ID, m.WriteError, WriteErrorRemedy),
			})
		}
	}
	return out
}
