package evidence

import (
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/demand"
	"github.com/forestall/forestall/internal/traffic"
)

const (
	// ownRateFor covers two of the agent's reports of a workload's own request rate.
	ownRateFor = 35 * time.Second
	// checkRate is about the most requests per second that probes and status checks send to an instance.
	checkRate = 20
	// overflowFor is how long a standby keeps its share of the load after it was last needed.
	overflowFor = time.Minute
)

// ownRate is the request rate as a workload counts it. It includes the clients that bypass the routers.
type ownRate struct {
	value float64
	at    time.Time
	// Both are averages over the reports. The rate is used while the routers see only a small part of it.
	mean, routed float64
	used         bool
	total        uint64 // the routers' count at the last report
}

// routerLoad is the traffic of one router that no sample includes yet. Its period ends with the node's
// latest report, so the rates are exact although the routers do not report in step.
type routerLoad struct {
	since     time.Time
	refused   uint64
	resources map[forestall.ResourceID]traffic.Counts
}

func (t *groupTraffic) noteLoad(node forestall.NodeID, last, st *forestall.RouterStatus, more traffic.Group, since time.Time) {
	if more.Refused == 0 && more.Resources == nil {
		return
	}
	if t.load == nil {
		t.load = map[forestall.NodeID]*routerLoad{}
	}
	if t.load[node] == nil {
		t.load[node] = &routerLoad{since: since, resources: map[forestall.ResourceID]traffic.Counts{}}
	}
	l := t.load[node]
	l.refused += more.Refused
	for id, c := range more.Resources {
		// Errors for a kind of request that has never been served are no demand that more instances would meet.
		broken := min(c.Errors, unfamiliar(st, id)-min(unfamiliar(st, id), unfamiliar(last, id)))
		c.Errors, c.Total = c.Errors-broken, c.Total-min(c.Total, broken)
		c.Add(l.resources[id])
		l.resources[id] = c
	}
}

func unfamiliar(st *forestall.RouterStatus, id forestall.ResourceID) uint64 {
	for i := range st.Endpoints {
		if st.Endpoints[i].Resource == id {
			return st.Endpoints[i].Unfamiliar
		}
	}
	return 0
}

// ReportRequestRates records the rates that the workloads on a node count themselves.
func (s *Store) ReportRequestRates(node forestall.NodeID, rates map[string]float64, now time.Time) {
	if len(rates) == 0 {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for name, rate := range rates {
		id := forestall.ResourceID(name)
		r := s.resources[id]
		if r == nil || r.owner != node || !(rate >= 0 && rate < 1e12) {
			continue
		}
		own, total := &r.ownRate, uint64(max(0, r.clients.done+r.clients.lost+r.clients.throttled))
		if elapsed := now.Sub(own.at); elapsed >= time.Second && elapsed <= ownRateFor {
			own.mean += (rate - own.mean) / 4
			own.routed += (float64(total-min(total, own.total))/elapsed.Seconds() - own.routed) / 4
		}
		own.value, own.at, own.total = rate, now, total
		own.used = own.mean > 4*own.routed+checkRate || own.used && own.mean > 2*own.routed
		if g := s.groupOf[id]; own.used && r.address != "" && s.traffic[g] == nil {
			s.traffic[g] = &groupTraffic{}
		}
	}
}

// GroupsWithTraffic returns the groups whose clients a router or their workload may have counted.
func (s *Store) GroupsWithTraffic() []forestall.GroupID {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := make([]forestall.GroupID, 0, len(s.traffic))
	for g := range s.traffic {
		all = append(all, g)
	}
	return all
}

// TakeLoad returns the traffic of a group since the previous call, without its time. active are the instances that
// should take requests. known is false if a part of the traffic was not measured.
func (s *Store) TakeLoad(g forestall.GroupID, active []forestall.ResourceID, now time.Time) (sample demand.Sample, known bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.groups[g] == nil {
		return sample, false
	}
	routed, refused, known := s.takeRouted(g, now)
	bypassed := false
	for _, st := range s.routers[g] {
		bypassed = bypassed || len(st.Unchecked) > 0
	}
	for _, id := range s.groups[g].members {
		r, i := s.resources[id], routed[id]
		if r == nil || !slices.Contains(active, id) && (i.Asked == 0 || !r.standsIn && r.address == "") {
			sample.Elsewhere += i.Asked
			continue
		}
		switch own := r.ownRate; {
		case now.Sub(own.at) <= ownRateFor && (own.used || bypassed):
			i = demand.Instance{Asked: own.value, Done: own.value}
		case bypassed, own.used:
			known = false
		}
		if i.ID, i.Cores, i.OfCores = string(id), r.observed.CPU, r.observed.CPUs; r.serial {
			// Its one core is its limit. Its latency is mostly that of blocking commands, which is no queue.
			i.OfCores, i.Timed, i.Concurrency = min(1, i.OfCores), 0, 0
		}
		sample.Faulty = sample.Faulty || !r.service.dueSince.IsZero() || r.observed.Running == "no" || s.node(r.owner).notReporting(now)
		// Requests that wait for the network or for a stalled database are no sign of an overload, and neither is their backlog.
		if id == s.groups[g].primary && s.commitsWait(s.groups[g], now) {
			r.service.stalledAt = now
		}
		waits := now.Sub(latest(r.service.linkAt, r.service.stalledAt)) <= TTL
		if sample.Uneven = sample.Uneven || r.diverted || waits; waits {
			sample.Elsewhere += i.Asked
		} else if !r.diverted || i.Asked > 0 {
			sample.Instances = append(sample.Instances, i)
		}
	}
	sample.Refused = refused
	return sample, known
}

// NoteLoad records the pressure on a group's instances. A move would cure neither their saturation, nor their
// slow probes under a high load.
func (s *Store) NoteLoad(id forestall.GroupID, instances []demand.Instance, p demand.Pressure, now time.Time) {
	const low = 0.4 // the balancer at most doubles an instance's share
	s.mu.Lock()
	defer s.mu.Unlock()
	if g := s.groups[id]; g != nil && len(instances) > 1 && p.Used > low {
		g.utilization, g.utilizationAt = p.Used, now
	}
	var best float64 // of the instances that complete most of their requests
	for _, i := range instances {
		if i.Done >= i.Asked/2 {
			best = max(best, i.Done)
		}
	}
	for _, i := range instances {
		if i.Done < best/4 { // the load does not explain that
			continue
		}
		// A database's own checks show whether it works.
		if r := s.resources[forestall.ResourceID(i.ID)]; r != nil && !r.holdsData && (p.Saturated || p.Used >= demand.HighLoad) {
			if r.loadedAt = now; p.Saturated {
				r.clients.requests.NoteSaturation(p.Exceeded, now)
			}
		}
	}
}

// NoteOverload records how the demand exceeds a group's capacity. description is empty if it does not.
func (s *Store) NoteOverload(id forestall.GroupID, description string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if g := s.groups[id]; g != nil {
		g.overload = description
	}
}

// NoteOverflow records that a group needs more than its active instances. If begin is true, a standby that
// may stand in gets a share of the requests. Otherwise it only keeps the share that it has. Clients would miss
// files that only one member has, so all must have none, unless scratch is true.
func (s *Store) NoteOverflow(id forestall.GroupID, begin, scratch bool, now time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch g := s.groups[id]; {
	case g == nil:
	case !scratch && s.anyOther(g, nil, func(r *resource) bool {
		return (r.address != "" || r.standsIn) && r.observed.Running == "yes" && !r.observed.DataEmpty
	}):
		g.overflowAt = time.Time{}
	case now.Sub(g.overflowAt) < overflowFor:
		g.overflowAt = now
	case begin:
		g.overflowAt, s.urgent[id] = now, true // the standby's traffic must be recorded
	}
}

// takeRouted sums the rates of a group's routers. It takes nothing while the report of a router with clients is late.
func (s *Store) takeRouted(g forestall.GroupID, now time.Time) (rates map[forestall.ResourceID]demand.Instance, refused float64, known bool) {
	t := s.traffic[g]
	if t == nil || len(t.load) == 0 {
		return nil, 0, true
	}
	for name, l := range t.load {
		if at := s.node(name).routersAt; now.Sub(at) > TTL {
			delete(t.load, name)
		} else if at.Sub(l.since) < reportInterval/2 {
			return nil, 0, false
		}
	}
	rates, totals := map[forestall.ResourceID]demand.Instance{}, t.Totals()
	for name, l := range t.load {
		at := s.node(name).routersAt
		seconds := at.Sub(l.since).Seconds()
		for id, c := range l.resources {
			sum := rates[id]
			sum.Add(requestsIn(c, totals.Resources[id]), 1/seconds)
			rates[id], l.refused = sum, l.refused-min(l.refused, c.Failed) // a refusal may follow a failed connection attempt
		}
		refused += float64(l.refused) / seconds
		l.since, l.refused = at, 0
		clear(l.resources)
	}
	return rates, refused, true
}

// requestsIn counts the requests in c. ever is the whole traffic of the resource, which shows its protocol.
func requestsIn(c, ever traffic.Counts) demand.Instance {
	asked, done := c.Total, c.Completed()
	switch {
	case ever.Served == 0: // sessions, and the exchanges in them
		asked = c.Total + c.Exchanges
		done = asked - min(asked, c.Lost())
	case ever.Served > ever.Total+ever.Total/20: // a relayed connection carries several requests
		asked = c.Requests()
	}
	asked -= min(asked, c.Throttled) // more instances would not lift a client's rate limit
	return demand.Instance{
		Asked: float64(asked), Done: float64(done), Errors: float64(c.Lost() - c.Unanswered), Timeouts: float64(c.Unanswered),
		Timed: float64(c.Timed), Concurrency: float64(c.WaitedMicros) / 1e6,
	}
}
