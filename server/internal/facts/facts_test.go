package facts

import (
	"time"

	"github.com/forestall/forestall/api/forestall"
)

var noon = time.Date(2026, 6, 1, 12, 0, 0, 0, time.UTC)

func resource(id forestall.ResourceID, role forestall.Role) *forestall.Resource {
	return &forestall.Resource{
		ID: id, Node: forestall.NodeID("host-of-" + id), Role: role, Health: forestall.Healthy, Phase: forestall.Steady, Tier: forestall.Hot,
		HealthSince: noon.Add(-time.Hour), PhaseSince: noon.Add(-time.Hour),
	}
}

// working returns the reports of a resource that works.
func working() *Observation {
	return &Observation{Running: "yes", Ready: true, ReadyAt: noon, At: noon, PassingFrom: []forestall.NodeID{"peer"}}
}

// standby returns a hot standby that works.
func standby(id forestall.ResourceID) Copy {
	return CopyOf(resource(id, forestall.RoleStandby), true, working(), noon)
}

// failedPrimary returns a writer whose host was lost just now.
func failedPrimary() Copy {
	r := resource("primary", forestall.RoleWriter)
	r.Health, r.HealthSince = forestall.HealthFailed, noon
	return Copy{Resource: r}
}
