package reconcile

import (
	"fmt"
	"math"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/scoring/canary"
)

const (
	minClientErrors = 5  // fewer errors in a step never cause a rollback
	minReference    = 20 // requests to the other instances that replace their lifetime counts
)

// clientErrors counts the failed connections and HTTP errors that clients get during a
// rollout or switchover. Unlike the canary analysis it needs no instance with equal load,
// so it also works when the destination has all traffic.
type clientErrors struct {
	last map[endpointKey]canary.Count // each router's counters
	step string

	dst, others canary.Count // in the current step
	reference   canary.Count // the other instances, during the whole operation
	lifetime    canary.Count // the other instances, since the routers started

	bytes map[endpointKey]uint64 // each router's counter, which also shows the use of long-lived connections
	// reached is true once the destination has had a client, and bypassed if another instance has since the
	// destination got a weight.
	reached, bypassed bool
}

func addCount(to *canary.Count, more canary.Count) {
	to.Total, to.Failed = to.Total+more.Total, to.Failed+more.Failed
}

// observe counts the requests since the previous call.
func (c *clientErrors) observe(routers map[forestall.NodeID]forestall.RouterStatus, op forestall.Operation) {
	if c.last == nil {
		c.last, c.bytes = map[endpointKey]canary.Count{}, map[endpointKey]uint64{}
	}
	if c.step != op.Step {
		c.step, c.dst, c.others = op.Step, canary.Count{}, canary.Count{}
	}
	for node, st := range routers {
		for _, e := range st.Endpoints {
			at, now := endpointKey{node, e.Resource}, canary.Count{Total: e.Total + e.Failed, Failed: e.Failed + e.Errors}
			old, known := c.last[at]
			c.reached = c.reached || e.Resource == op.Destination && e.Total > 0
			c.bypassed = c.bypassed || known && op.Weight > 0 && (now.Total > old.Total || e.Bytes > c.bytes[at])
			c.last[at], c.bytes[at] = now, e.Bytes
			if !known && e.Resource != op.Destination {
				addCount(&c.lifetime, now)
			}
			if !known || now.Total < old.Total || now.Failed < old.Failed { // the router has restarted
				continue
			}
			more := canary.Count{Total: now.Total - old.Total, Failed: now.Failed - old.Failed}
			if e.Resource == op.Destination {
				addCount(&c.dst, more)
				continue
			}
			addCount(&c.others, more)
			addCount(&c.reference, more)
			addCount(&c.lifetime, more)
		}
	}
}

// excess returns a failure reason if the destination's error rate in this step exceeds that of
// the other instances by more than maxPercent plus three standard deviations. Otherwise it
// returns "".
func (c *clientErrors) excess(maxPercent float64) string {
	reference := c.reference
	if reference.Total < minReference {
		reference = c.lifetime
	}
	allowed := min(1, max(highestRate(reference), highestRate(c.others))+maxPercent/100)
	n := float64(max(c.dst.Total, c.dst.Failed))
	if c.dst.Failed < minClientErrors || float64(c.dst.Failed) <= n*allowed+3*math.Sqrt(n*allowed*(1-allowed)) {
		return ""
	}
	return fmt.Sprintf("%d of %.0f client requests failed, compared with %d of %d on the other instances (policy.ramp.max_errors allows %g %% more)",
		c.dst.Failed, n, reference.Failed, reference.Total, maxPercent)
}

// highestRate returns the error rate of c plus two standard deviations.
func highestRate(c canary.Count) float64 {
	failed := float64(c.Failed)
	return (failed + 2*math.Sqrt(failed)) / float64(max(c.Total, 1))
}

// apply adds the client error check to the verdict of the canary analysis.
func (c *clientErrors) apply(v forestall.Verdict, maxPercent float64) forestall.Verdict {
	switch why := c.excess(maxPercent); {
	case v.Judgement == forestall.Fail:
	case why != "":
		return forestall.Verdict{Judgement: forestall.Fail, Why: why}
	case c.dst.Total == 0:
		v.Why += "; no client request reached it in this step"
		v.Untested = c.bypassed && !c.reached
	}
	return v
}
