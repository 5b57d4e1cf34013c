package sites

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/forestall/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// The values of Exposure.RPO.
const (
	RPONone    = "none"    // the driver manages no data
	RPOZero    = "zero"    // every acknowledged write is in another datacenter
	RPOLag     = "lag"     // about the replication lag would be lost
	RPOUnknown = "unknown" // no standby in another datacenter is replicating
)

// Exposure describes what the loss of its datacenter would do to a cross-site group.
type Exposure struct {
	Owners, Standbys []string // datacenters
	RPO              string
	Lag              forestall.Duration
	LagBytes         forestall.Bytes
	Manual           string // why the failover would not be automatic; empty if it would
}

// Expose computes the exposure of g. data returns a resource's current replication state,
// or nil.
func Expose(log fsm.State, g forestall.Group, data func(forestall.ResourceID) *forestall.DataState) Exposure {
	e := Exposure{RPO: RPOUnknown}
	resources := log.ResourcesOf(g.Spec.ID)
	var written forestall.Position
	for _, r := range resources {
		if r.Carries() {
			e.Owners = with(e.Owners, log.DatacenterOf(r.Environment))
			if d := data(r.ID); d != nil {
				written = d.Received
			}
		}
	}
	remote, synchronous := 0, 0
	for _, r := range resources {
		site := log.DatacenterOf(r.Environment)
		if r.Role != forestall.RoleStandby {
			continue
		}
		if e.Standbys = with(e.Standbys, site); slices.Contains(e.Owners, site) {
			continue
		}
		if r.Phase == forestall.Steady && (r.Health == forestall.Healthy || r.Health == forestall.Unwell) {
			remote++
		}
		if slices.Contains(g.Sync.Held.Members, r.ID) {
			synchronous++
		}
		if d := data(r.ID); d != nil && d.Source != "" {
			behind := max(d.LagBytes, forestall.Bytes(written.Offset-min(written.Offset, d.Received.Offset)))
			if e.RPO == RPOUnknown || behind < e.LagBytes {
				e.RPO, e.Lag, e.LagBytes = RPOLag, d.Lag, behind
			}
		}
	}
	can, policy, held := g.Spec.Capabilities(), g.Spec.WithDefaults().Policy, g.Sync.Held
	switch {
	case !can.HoldsData:
		e.RPO = RPONone
	case held.K > 0 && synchronous >= held.Quorum():
		e.RPO, e.Lag, e.LagBytes = RPOZero, 0, 0
	}
	switch autonomy := cmp.Or(policy.AutonomyFor[forestall.Failover], policy.Autonomy); {
	case !log.Federation().Automatic:
		e.Manual = "the federation has no witness"
	case remote == 0:
		e.Manual = "no standby in another datacenter is ready"
	case autonomy != forestall.Auto:
		e.Manual = "autonomy is " + string(autonomy)
	case g.Spec.WriterPolicy != forestall.Multi && policy.OnControlLoss == forestall.KeepWriting:
		e.Manual = "on_control_loss is keep_writing"
	case e.RPO == RPONone || e.RPO == RPOZero:
	case can.Sync.Standbys > 0 && held.K == 0:
		e.Manual = "no standby is confirmed to have all acknowledged writes"
	case can.Sync.Standbys > 0:
		e.Manual = fmt.Sprintf("commits wait for %s, which need not include another datacenter; set sync above the number of local standbys", held)
	case policy.AutonomyFor[forestall.Failover] == "":
		e.Manual = "replication is asynchronous; accept the loss with policy.autonomy_for.failover: auto"
	}
	return e
}

func with(set []string, name string) []string {
	return slices.Compact(slices.Sorted(slices.Values(append(set, name))))
}
