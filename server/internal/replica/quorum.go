package replica

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/internal/peers"
	"github.com/forestall/forestall/server/scheduler"
)

// Quorum counts the voters, and records whether there is a leader.
type Quorum struct {
	voters     int
	alive      int // voters that are alive in gossip and store entries
	unwritable int
	hasLeader  bool
}

// Quorum returns the state of the voters, as this server sees it.
func (rep *Replica) Quorum() Quorum {
	leader, _ := rep.Raft.Leader()
	q := Quorum{hasLeader: leader != ""}
	for _, m := range rep.Raft.Servers() {
		if !m.Voter {
			continue
		}
		q.voters++
		if m.WriteError != "" {
			q.unwritable++
		} else if rep.Alive(m.ID) && !m.Absent {
			q.alive++
		}
	}
	return q
}

// voters returns the voters with their locations. The federation log has none, because
// Protection.Exposure describes the loss of a datacenter.
func (rep *Replica) voters() (all []scheduler.Voter) {
	for _, m := range rep.Raft.Servers() {
		if m.Voter && rep.FailureDomain != nil {
			all = append(all, scheduler.Voter{ID: m.ID, Host: peers.Host(m.Address), Domain: rep.FailureDomain(m.ID), Alive: m.WriteError == "" && !m.Absent && rep.Alive(m.ID)})
		}
	}
	return all
}

// AtRisk reports whether the loss of one more server would lose the quorum. This includes two
// live voters while a third server has no vote yet.
func (q Quorum) AtRisk() bool {
	return !q.Lost() && q.voters > 1 && q.alive <= q.voters/2+1
}

// Lost reports whether nothing can be committed, and no election can change that. A leader has
// a majority whatever gossip reports, unless that majority includes servers that cannot write.
func (q Quorum) Lost() bool {
	return (!q.hasLeader || q.unwritable > 0) && q.voters > 0 && q.alive <= q.voters/2
}

// FiringAlerts returns the firing alerts in this server's copy of the state, and those that it
// detects itself.
func (rep *Replica) FiringAlerts() []forestall.Alert {
	var out []forestall.Alert
	if rep.Quorum().Lost() { // this alert cannot be committed, so each server reports it
		out = append(out, forestall.Alert{Name: "QuorumLost", Severity: "critical", Summary: "quorum is LOST: no failover or other change is possible; a primary stops unless it reaches all nodes of its group"})
	}
	stored := slices.DeleteFunc(rep.Raft.State().Alerts(), func(a forestall.Alert) bool { return !a.Ended.IsZero() })
	slices.SortStableFunc(stored, func(a, b forestall.Alert) int { return cmp.Compare(nodeLossRank(a), nodeLossRank(b)) })
	out = append(out, stored...)
	for _, a := range rep.WriteAlerts() { // such an alert cannot be committed if a majority is affected
		if !slices.ContainsFunc(out, func(known forestall.Alert) bool { return known.Key() == a.Key() }) {
			out = append(out, a)
		}
	}
	return out
}

// WriteErrorRemedy is the advice for a server that cannot write its log.
const WriteErrorRemedy = "free space in its data_dir or repair the disk; it then recovers without a restart"

// WriteAlerts names the servers that cannot write their Raft log, as far as this one knows.
func (rep *Replica) WriteAlerts() (out []forestall.Alert) {
	for _, m := range rep.Raft.Servers() {
		if m.WriteError != "" {
			out = append(out, forestall.Alert{
				Name: "ServerCannotWrite", Severity: "critical", Subject: string(m.ID),
				Summary: fmt.Sprintf("server %s cannot write its Raft log: %.300s; %s", m.ID, m.WriteError, WriteErrorRemedy),
			})
		}
	}
	return out
}

// nodeLossRank sorts each NodeLost above its consequences, and all of them above the other alerts.
func nodeLossRank(a forestall.Alert) string {
	switch {
	case a.Name == "NodeLost":
		return "0" + string(a.Node)
	case a.FollowsNodeLoss():
		return "0" + string(a.Node) + "\x00"
	}
	return "1"
}
