package placement

import (
	"fmt"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// memoryFilter selects the nodes that have memory for a VM, and remembers the best of the others.
type memoryFilter struct {
	need    forestall.Bytes
	closest situation.NodeInfo
}

// admits reports whether n has enough free memory. A node that reports none is left to its
// driver's own check.
func (f *memoryFilter) admits(n situation.NodeInfo) bool {
	if n.MemoryFree == 0 || n.MemoryFree >= int64(f.need) {
		return true
	}
	if n.MemoryFree > f.closest.MemoryFree {
		f.closest = n
	}
	return false
}

// explain returns g, or the lack of memory if that is why g has failed.
func (f *memoryFilter) explain(g forestall.Guard, otherRemedy string) forestall.Guard {
	if g.OK || f.closest.ID == "" {
		return g
	}
	value := fmt.Sprintf("not enough free memory: the VM needs %d MiB, and %s has the most with %d MiB, after counting the other VMs that move there",
		f.need>>20, f.closest.ID, f.closest.MemoryFree>>20)
	return situation.NewGuard(g.Name, false, value, "a node with memory for the VM", "add a hypervisor, or shrink or stop other VMs"+otherRemedy)
}

// newVMMemory returns the memory that a new resource of the group needs when it is active, or 0
// if that is unknown or the resource is already running.
func newVMMemory(k *situation.Group) forestall.Bytes {
	if k.In.Spec.Libvirt == nil || AdoptionNode(k) != "" {
		return 0
	}
	return k.In.Spec.Libvirt.Memory
}

// memoryRank sorts the node with the most free GiB first. It is 0 unless the group has VMs.
func memoryRank(k *situation.Group, n situation.NodeInfo) int {
	if k.In.Spec.Libvirt == nil {
		return 0
	}
	return -int(n.MemoryFree >> 30)
}
