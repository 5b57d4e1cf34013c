package server

import (
	"cmp"
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/internal/version"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/peers"
)

// healthyContact is how lately a server must have answered the leader.
const healthyContact = 5 * time.Second

// Live returns this server's in-memory, unreplicated view of the cluster.
func (b backend) Live() rpc.Live { return live{b} }

type live struct{ backend }

func (l live) Score(id forestall.ResourceID) (forestall.FailureScore, bool) {
	return l.replica.Evidence.Score(id, time.Now())
}

func (l live) Needless(id forestall.GroupID) forestall.FalsePositiveMoves {
	return l.replica.Evidence.FalsePositiveMoves(id, time.Now())
}

func (l live) RouteFaults() []forestall.RouteFault { return l.replica.Evidence.RouteFaults(time.Now()) }

func (l live) Routers(id forestall.GroupID) map[forestall.NodeID]forestall.RouterStatus {
	return l.replica.Evidence.Routers(id)
}

func (l live) Near(id forestall.GroupID) map[forestall.EnvironmentID]float64 {
	return l.replica.Agents.LocalShares(id)
}

func (l live) Evidence(id forestall.ResourceID) []forestall.Evidence {
	return l.replica.Evidence.Evidence(id)
}

func (l live) Observed(id forestall.ResourceID) (forestall.Observed, bool) {
	return l.replica.Evidence.Observed(id)
}

func (l live) Waiting(id forestall.OperationID) string { return l.replica.Evidence.Waiting(id) }

func (l live) Node(id forestall.NodeID) rpc.NodeLive {
	n, _ := l.replica.Evidence.Node(id, time.Now())
	return rpc.NodeLive{Alive: l.gossip.Alive(peers.AgentName(id)), Connected: n.Connected, ShuttingDown: n.Connected && !l.replica.Evidence.ShuttingDown(id).IsZero(), Version: l.replica.Agents.Version(id), LastReport: n.LastReport, Host: l.replica.Evidence.Host(id, time.Now()), FenceAgent: n.FenceAgent, FenceError: n.FenceError}
}

func (l live) Servers() []rpc.Server {
	var out []rpc.Server
	leader, _ := l.node.Leader()
	for _, m := range l.node.Servers() {
		sv := rpc.Server{ID: m.ID, Address: m.Address, Leader: m.ID == leader, Voter: m.Voter, Version: l.versionOf(m.ID), ClockOffset: forestall.Duration(l.skews.of(m.ID)), WriteError: m.WriteError}
		alive := l.replica.Alive(m.ID)
		if m.ID == l.cfg.ID || l.gossiping(m.ID) {
			sv.Alive = &alive
		}
		if m.WriteError != "" {
			sv.Healthy = new(false)
		} else if leader == l.cfg.ID { // only the leader measures contact with the followers
			sv.Healthy = new(alive && m.Contact >= 0 && m.Contact < healthyContact)
		}
		if m.ID == l.cfg.ID {
			sv.LastIndex = l.node.Stats().LastIndex
		}
		out = append(out, sv)
	}
	slices.SortFunc(out, func(x, y rpc.Server) int { return cmp.Compare(x.ID, y.ID) })
	return out
}

func (l live) Status() rpc.Status {
	leader, _ := l.node.Leader()
	q := l.replica.Quorum()
	return rpc.Status{Rules: uint32(max(l.node.State().Cluster().Rules, 1)), Known: uint32(fsm.Newest), Leader: leader, Term: l.node.Stats().Term, Server: l.cfg.ID, Version: version.String(), QuorumAtRisk: q.AtRisk(), QuorumLost: q.Lost(), Alerts: l.replica.FiringAlerts(), Agreed: l.agreedMembers()}
}
