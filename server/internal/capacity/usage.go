package capacity

import (
	"maps"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/scoring/cost"
	"github.com/forestall/forestall/server/fsm"
)

const (
	// loadWindow is the interval over which a group's request rate is averaged before it is
	// recorded.
	loadWindow = 15 * time.Second
	// outcomeWithin limits the wait for the outcome of a predictive move.
	outcomeWithin = 24 * time.Hour
)

// usageOf returns a group's stored statistics, extended by the operations that ended since.
func usageOf(s fsm.State, g forestall.Group, now time.Time) fsm.Usage {
	u, _ := s.Usage(g.Spec.ID)
	u.Group = g.Spec.ID
	for op := range s.History(g.Spec.ID) {
		if u.Since.IsZero() { // older operations are no longer stored
			u.Since = op.CreatedAt
		}
		if op.Sequence <= u.Counted {
			continue
		}
		moved := op.State == forestall.Succeeded && op.Kind == forestall.Switchover && op.SourceWasPredicted()
		if !op.State.Final() || moved && op.Outcome == nil && now.Sub(op.EndedAt) < outcomeWithin {
			break
		}
		u.Counted = op.Sequence
		switch took := op.EndedAt.Sub(op.CreatedAt); {
		case op.State != forestall.Succeeded:
		case op.Kind == forestall.PreProvision && op.Source != "" && op.Tier != forestall.Cold && op.ApprovedBy == "":
			u.Provision = average(u.Provision, took)
		case op.Kind == forestall.Failover:
			u.Failures++
			if d, ok := s.Decision(op.Decision); ok && d.Tier != "" && !op.Escalated && op.ApprovedBy == "" {
				u.Activate = with(u.Activate, d.Tier, average(u.Activate[d.Tier], took))
			}
		case moved && op.Outcome != nil && op.Outcome.Label == forestall.Verified:
			u.Failures, u.Predicted = u.Failures+1, u.Predicted+1
		}
	}
	return u
}

// with returns a copy of m with one entry set.
func with[K comparable, V any](m map[K]V, key K, value V) map[K]V {
	out := map[K]V{}
	maps.Copy(out, m)
	out[key] = value
	return out
}

// countsRequests reports whether routers see the group's individual requests.
func countsRequests(spec forestall.GroupSpec) bool {
	return spec.Listen.IsHTTP()
}

// meter derives a group's request rates from the routers' counters.
type meter struct {
	at      time.Time
	routers map[forestall.NodeID]forestall.RouterStatus
	load    cost.LoadHistory
	served  map[string]int
}

// increase returns the growth of a counter, or 0 if it was reset.
func increase(is, was uint64) float64 { return float64(max(is, was) - was) }

// read updates the request rates from the current counters of each connected router.
func (m *meter) read(s fsm.State, routers map[forestall.NodeID]forestall.RouterStatus, now time.Time) {
	before, seconds := m.routers, now.Sub(m.at).Seconds()
	m.routers, m.at = routers, now
	asked, compared := 0.0, false
	total, failed := map[forestall.ResourceID]float64{}, map[forestall.ResourceID]float64{}
	for node, status := range routers {
		was, ok := before[node]
		if len(status.Unchecked) > 0 { // some traffic bypasses the routers, so the load is unknown
			m.load = cost.LoadHistory{}
			return
		}
		if !ok || seconds <= 0 {
			continue
		}
		asked, compared = asked+increase(status.Asked, was.Asked), true
		for _, e := range status.Endpoints {
			for _, old := range was.Endpoints {
				if old.Resource == e.Resource {
					total[e.Resource] += increase(e.Total, old.Total)
					failed[e.Resource] += increase(e.Failed+e.Errors, old.Failed+old.Errors)
				}
			}
		}
	}
	if compared {
		m.load = m.load.Observe(now, perSecond(asked, seconds))
	}
	for id, n := range total {
		r, _ := s.Resource(id)
		h, _ := s.Host(r.Node)
		if rate := perSecond(n, seconds); r.Health == forestall.Healthy && failed[id] <= n/100 && rate > m.served[h.Size.Name] {
			m.served = with(m.served, h.Size.Name, rate)
		}
	}
}

func perSecond(n, seconds float64) int { return int(min(n/seconds, 1e9)) }
