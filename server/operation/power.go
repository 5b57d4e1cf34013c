package operation

import (
	"time"

	"github.com/forestall/forestall"
)

// agentStopsWithin is how long a connected agent may try to stop a writer before its
// host is powered off.
const agentStopsWithin = 30 * time.Second

// needsPowerOff reports whether powering off its host is the only remaining way to fence
// res. That is pointless unless another resource can take over.
func (r run) needsPowerOff(res forestall.Resource) bool {
	wait := forestall.Outlasting(r.s.Cluster().LeaseTTL)
	if res.Fenceable != "" && r.spec.Policy.OnControlLoss != forestall.KeepWriting {
		wait *= 3 // lease expiry is proof once the peers' grants have expired too
	}
	if r.reachable(res) && r.spec.Capabilities().Fenceable {
		wait += agentStopsWithin
	}
	next, _, _ := r.successor()
	return r.v.LeaseIdle > wait && next.ID != "" && next.Node != res.Node
}
