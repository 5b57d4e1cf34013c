package scheduler

import (
	"fmt"
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
)

// assumedMigrationRate is the speed, in bytes per second, at which VMs that have never been
// migrated are expected to leave a host. It is that of a 1 Gbit/s link.
const assumedMigrationRate = 100 << 20

// EvacuationTime estimates how long it takes to migrate all VMs off the busiest host of a group.
// It is 0 for a group without VMs.
func EvacuationTime(s fsm.State, spec forestall.GroupSpec) (longest time.Duration) {
	if spec.Libvirt == nil {
		return 0
	}
	for _, own := range s.ResourcesOf(spec.ID) {
		var total time.Duration
		for _, vm := range s.ResourcesOn(own.Node) {
			if g, _ := s.Group(vm.Group); own.IsActive() && vm.IsActive() && !vm.Stopped && g.Spec.Libvirt != nil {
				total += transferTime(s, g.Spec, vm)
			}
		}
		longest = max(longest, total)
	}
	return longest
}

// transferTime returns the duration of the group's last transfer, without its time in the queue,
// or else an estimate. Concurrent transfers share the host's link, so their times add up.
func transferTime(s fsm.State, spec forestall.GroupSpec, vm forestall.Resource) time.Duration {
	rate, migration := forestall.Bytes(assumedMigrationRate), spec.Libvirt.Migration.Resolved()
	if migration.Bandwidth > 0 {
		rate = min(rate, migration.Bandwidth*forestall.Bytes(migration.Concurrency))
	}
	took := time.Duration(vm.VM.Memory/rate) * time.Second
	for op := range s.History(spec.ID) {
		for _, step := range op.Steps {
			if step.Name == "migrate" && op.State == forestall.Succeeded {
				took = step.Ended.Sub(step.Began)
			}
		}
	}
	return min(took, migration.Timeout.D())
}

// evacuationDue reports whether waiting for policy.activate could leave VMs on the hypervisor
// when it fails.
func (k *situation) evacuationDue() bool {
	return k.hypervisorAtRisk(k.pol.PreProvision) && k.source.Score.LowerMS > 0 && k.source.Score.LowerMS <= 2*k.in.VM.Evacuation.Milliseconds()
}

// evacuationSuspicion is the guard suspicion, with a lower threshold if the evacuation is due.
func evacuationSuspicion(k *situation, p proposal) forestall.Guard {
	g := suspicion(k, p)
	if !g.OK && k.evacuationDue() {
		return guard(g.Name, true, k.describeDeadline(), "twice that time before the failure", "")
	}
	return g
}

func (k *situation) describeDeadline() string {
	left := time.Duration(k.source.Score.LowerMS) * time.Millisecond
	return fmt.Sprintf("the host may fail in %s, and migrating its VMs takes about %s", left.Round(time.Second), k.in.VM.Evacuation.Round(time.Second))
}

// joinsEvacuation records op, and reports whether another migration off the same node has
// already been charged to the predictive budgets.
func (c *fleetTotals) joinsEvacuation(op forestall.Operation) bool {
	node := c.state.EvacuatedBy(op)
	joins := c.vms.evacuating[node]
	if node != "" {
		c.vms.evacuating[node] = true
	}
	return joins
}

// startsEvacuation reports whether p is the first migration off its node, which alone uses the budgets.
func startsEvacuation(k *situation, p proposal) bool {
	return !slices.Contains(k.in.VM.Evacuating, p.source.Node)
}
