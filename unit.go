package forestall

import (
	"fmt"
	"slices"
)

// MaxUnit is the maximum number of groups in a unit, a set of groups linked by
// GroupSpec.DependsOn.
const MaxUnit = 16

// UnitMove records the destination of a set of dependent groups. Each group holds the
// same value from the first group's move until all have arrived.
type UnitMove struct {
	To     EnvironmentID `json:"to"`
	From   EnvironmentID `json:"from,omitempty"`
	Group  GroupID       `json:"group"`        // group that moved first
	By     string        `json:"by,omitempty"` // operator whose request or approval covers all of the moves
	Reason string        `json:"reason"`       // human-readable explanation
	// Back is true if a group could not move, so the others are returning in reverse
	// order.
	Back bool `json:"back,omitempty"`
	// Failover is true if the first move was a failover, which is never reversed.
	Failover bool `json:"failover,omitempty"`
}

func (s GroupSpec) validateDependsOn(f *fieldChecker) {
	for i, on := range s.DependsOn {
		if CheckName("", string(on)) != nil || on == s.ID || slices.Contains(s.DependsOn[:i], on) {
			f.add(fmt.Sprintf("depends_on[%d]", i), on, "use the valid name of another group, without duplicates")
		}
	}
	if len(s.DependsOn) > 0 && s.Instances > 1 {
		f.add("depends_on", s.DependsOn, "remove depends_on or use instances: 1; groups with several instances cannot have dependencies")
	}
}
