package agentlink

import (
	"slices"
	"time"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/api/convert"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/server/operation"
)

// remembered is of how many reports, one a second, a clock is judged: enough to see
// past a moment of bad network, few enough to follow a clock that was set.
const remembered = 30

// clock relates one agent's clock to ours. The zero value is one
// that has heard nothing.
type clock struct {
	ahead []time.Duration // our clock at receipt, minus the agent's at sending, of the last reports
}

// offset takes when a report was sent and received, each by its own clock, and
// returns what to add to the agent's times. The smallest difference of late is
// the one that the network distorts least, so a report that was held up on its
// way is as old as it is.
func (c *clock) offset(sent, received time.Time) time.Duration {
	if sent.IsZero() {
		return 0
	}
	c.ahead = append(c.ahead, received.Sub(sent))
	c.ahead = c.ahead[max(0, len(c.ahead)-remembered):]
	if o := slices.Min(c.ahead); o.Abs() > operation.ClockSlack {
		return o
	}
	return 0
}

// read takes a report's content, its times by our clock, and by how much the
// agent's was off.
func (c *clock) read(r *forestallpb.Report, received time.Time) (evs []forestall.Evidence, obs []forestall.Observed, off time.Duration) {
	off = c.offset(convert.FromTime(r.GetAt()), received)
	evs, obs = slices.Grow(evs, len(r.GetEvidence())), slices.Grow(obs, len(r.GetObserved()))
	for _, m := range r.GetEvidence() {
		e := convert.FromEvidence(m)
		e.At = e.At.Add(off)
		evs = append(evs, e)
	}
	for _, m := range r.GetObserved() {
		o := convert.FromObserved(m)
		o.At = o.At.Add(off)
		obs = append(obs, o)
	}
	return evs, obs, off
}

// ClockOffset returns the correction for a connected agent's clock.
func (a *Hub) ClockOffset(node forestall.NodeID) (_ time.Duration, connected bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if s := a.sessions[node]; s != nil {
		return time.Duration(s.skew.Load()), true
	}
	return 0, false
}
