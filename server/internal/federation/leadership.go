package federation

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/internal/backoff"
	"github.com/forestall/forestall/server/internal/federation/sites"
	"github.com/forestall/forestall/server/internal/federation/wan"
)

// If only the link between two datacenters fails, the federation leader sees the other
// datacenter as lost. The leadership is then transferred to the site from which the most
// active groups can be served (docs/adr/0309).

// outOfReachAfter is the silence after which a voter counts as unreachable. It spans several
// heartbeats, and leaves time for two transfers before a lease of the default length expires.
const outOfReachAfter = 700 * time.Millisecond

// voterView returns the Raft IDs of the voters, and their description. Those that responded to
// this leader within the given time are healthy.
func (l *logReplica) voterView(within time.Duration) (ids []string, voters []sites.Server) {
	record := l.participant.record()
	for _, v := range l.Raft.Servers() {
		if d := record.Datacenter(wan.ParseMember(v.Address).Datacenter); v.Voter && d != nil {
			ids = append(ids, string(v.ID))
			voters = append(voters, sites.Server{Site: d.Name, Witness: d.Witness, Voter: true, Healthy: v.Contact >= 0 && v.Contact <= within, Leader: v.Leader})
		}
	}
	return ids, voters
}

// followDemand transfers the leadership of the federation log whenever a leader at another
// site could reach more active instances.
func (l *logReplica) followDemand(ctx context.Context) {
	var warming sync.WaitGroup
	defer warming.Wait()
	warming.Go(func() { l.keepProbesConnected(ctx) })
	for wait := outOfReachAfter; backoff.Sleep(ctx, wait); {
		wait = 100 * time.Millisecond
		ids, voters := l.voterView(outOfReachAfter)
		if !slices.ContainsFunc(voters, func(v sites.Server) bool { return !v.Healthy && !v.Witness }) {
			continue
		}
		if to := l.betterLeader(ctx, ids, voters); to != "" {
			l.Log.Warn("transferring the leadership, because a datacenter with active groups is reachable only through another site", "to", to)
			if err := l.Raft.TransferLeadership(ctx, forestall.ServerID(to)); err != nil {
				l.Log.Warn("the leadership was not transferred", "err", err)
			}
		}
		wait = outOfReachAfter / 2
	}
}

// keepProbesConnected has the other sites probe the voters while all is well. Opening those
// connections after a link has failed would take so many round trips that leases could expire.
func (l *logReplica) keepProbesConnected(ctx context.Context) {
	var probed []string
	for at := time.Now(); backoff.Sleep(ctx, outOfReachAfter); {
		ids, voters := l.voterView(outOfReachAfter)
		if slices.Equal(ids, probed) && time.Since(at) < 20*time.Second {
			continue
		}
		var probes sync.WaitGroup
		for i, v := range voters {
			if v.Site != l.participant.name() {
				probes.Go(func() {
					_, _ = l.participant.describe(ctx, l.member(ids[i]), &forestallpb.DescribeLogRequest{Probe: ids})
				})
			}
		}
		probes.Wait()
		probed, at = ids, time.Now()
	}
}

// betterLeader returns the ID of a voter that could reach more active instances than this
// leader, or "".
func (l *logReplica) betterLeader(ctx context.Context, ids []string, voters []sites.Server) string {
	demand := sites.DemandOf(l.Raft.State())
	if demand.Served(voters) == demand.Served(reaching(voters, ids, ids)) {
		return ""
	}
	asked := map[string]bool{l.participant.name(): true}
	for i, v := range voters {
		if !v.Healthy || asked[v.Site] {
			continue
		}
		asked[v.Site] = true
		r, err := l.participant.describe(ctx, l.member(ids[i]), &forestallpb.DescribeLogRequest{Probe: ids})
		_, now := l.voterView(outOfReachAfter) // the link may be back
		if err == nil && demand.ServedAfterTransfer(v, reaching(voters, ids, r.GetReached())) > demand.Served(now) {
			return ids[i]
		}
	}
	return ""
}

// reaching returns a copy of voters in which exactly those listed in reached are healthy. ids
// holds the voters' IDs, in the same order.
func reaching(voters []sites.Server, ids, reached []string) []sites.Server {
	voters = slices.Clone(voters)
	for i, id := range ids {
		voters[i].Healthy = slices.Contains(reached, id)
	}
	return voters
}

// member returns the member of the federation log with a Raft ID, or the zero value.
func (l *logReplica) member(id string) wan.Member {
	for _, m := range l.Raft.Servers() {
		if string(m.ID) == id {
			return wan.ParseMember(m.Address)
		}
	}
	return wan.Member{}
}

// probeMembers returns the members of the federation log among ids that respond to this server.
func (l *logReplica) probeMembers(ctx context.Context, ids []string) []string {
	ctx, cancel := context.WithTimeout(ctx, outOfReachAfter)
	defer cancel()
	var probes sync.WaitGroup
	members := l.Raft.Servers()
	reached := make([]string, len(members))
	for i, m := range members {
		if !slices.Contains(ids, string(m.ID)) {
			continue
		}
		probes.Go(func() {
			if r, _ := l.participant.describe(ctx, wan.ParseMember(m.Address), &forestallpb.DescribeLogRequest{}); r.GetId() == string(m.ID) {
				reached[i] = r.GetId()
			}
		})
	}
	probes.Wait()
	return slices.DeleteFunc(reached, func(id string) bool { return id == "" })
}

// passLeadership ends a witness's leadership, so that its own loss causes no election. It
// waits briefly for the datacenter with the most demand to respond.
func (l *logReplica) passLeadership(ctx context.Context) {
	for began := time.Now(); ; {
		demand, waited := sites.DemandOf(l.Raft.State()), time.Since(began)
		ids, voters := l.voterView(min(waited, outOfReachAfter))
		to, i := "", demand.Successor(voters)
		if i >= 0 && waited < 5*outOfReachAfter { // after that, any voter is better than the witness
			to = ids[i]
		}
		ideal := demand.Successor(reaching(voters, ids, ids))
		ready := waited >= outOfReachAfter || ideal < 0 || i >= 0 && demand[voters[i].Site] == demand[voters[ideal].Site]
		if ready && l.Raft.TransferLeadership(ctx, forestall.ServerID(to)) == nil || !backoff.Sleep(ctx, 25*time.Millisecond) {
			return
		}
	}
}
