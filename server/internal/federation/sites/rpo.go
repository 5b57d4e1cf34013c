package sites

import (
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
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
func Expose(log fsm.State, g forestall.Group, now time.Time, data func(forestall.ResourceID) *forestall.DataState) Exposure {
	e := Exposure{RPO: RPOUnknown}
	resources := log.ResourcesOf(g.Spec.ID)
	var written forestall.Position
	for _, r := range resources {
		if r.IsActive() {
			e.Owners = with(e.Owners, log.DatacenterOf(r.Environment))
			if d := data(r.ID); d != nil {
				written = d.Received
			}
		}
	}
	remote := 0
	for _, r := range resources {
		site := log.DatacenterOf(r.Environment)
		if r.Role != forestall.RoleStandby {
			continue
		}
		if e.Standbys = with(e.Standbys, site); slices.Contains(e.Owners, site) {
			continue
		}
		if r.Phase == forestall.Steady && (r.Health == forestall.Healthy || r.Health == forestall.HealthDegraded) {
			remote++
		}
		if d := data(r.ID); d != nil && d.Source != "" {
			behind := max(d.LagBytes, d.Received.Behind(written))
			if e.RPO == RPOUnknown || behind < e.LagBytes {
				e.RPO, e.Lag, e.LagBytes = RPOLag, d.Lag, behind
			}
		}
	}
	switch {
	case !g.Spec.Capabilities().HoldsData:
		e.RPO = RPONone
	case log.NeedsRemoteStandby(g, g.Sync.Held):
		e.RPO, e.Lag, e.LagBytes = RPOZero, 0, 0
	}
	switch e.Manual = log.NoTakeover(g, now); {
	case e.Manual != "":
	case remote == 0:
		e.Manual = "no standby in another datacenter is ready"
	case !revocable(log, g):
		e.Manual = "the primary has not confirmed its remote standbys yet"
	}
	return e
}

// revocable reports whether another datacenter could make the lease of g's writer expire.
func revocable(log fsm.State, g forestall.Group) bool {
	writer, ok := log.SteadyWriter(g.Spec.ID)
	return !ok || slices.ContainsFunc(log.ResourcesOf(g.Spec.ID), func(m forestall.Resource) bool {
		return log.DatacenterOf(m.Environment) != log.DatacenterOf(writer.Environment) && log.CheckStopsWithoutGrants(writer, m.ID) == nil
	})
}

func with(set []string, name string) []string {
	return slices.Compact(slices.Sorted(slices.Values(append(set, name))))
}
