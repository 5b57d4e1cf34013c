package vm

import (
	"fmt"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/scheduler/internal/placement"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// Conflicting returns an active VM that shares its host against anti-affinity, if the group is
// healthy enough to move it.
func Conflicting(k *situation.Group) *situation.Member {
	for _, m := range k.Active {
		if k.ConflictsOn(m.Node) > 0 && k.StablyHealthy() {
			return m
		}
	}
	return nil
}

// Separate migrates the conflicting VM within its environment.
func Separate(k *situation.Group) situation.Proposal {
	m := Conflicting(k)
	return situation.Proposal{
		Act: true, Kind: forestall.Migrate, Elective: true, Source: m, Place: placement.VM(k, forestall.Migrate, m, m.Environment, ""),
		Why: fmt.Sprintf("%s shares %s with another VM of anti-affinity %s", m.ID, m.Node, k.In.Spec.Libvirt.AntiAffinity),
	}
}

// KeepsApart blocks an elective migration that would violate anti-affinity.
func KeepsApart(k *situation.Group, p situation.Proposal) forestall.Guard {
	n := k.ConflictsOn(p.Place.Node)
	value := fmt.Sprintf("VMs with the same anti-affinity on the best destination: %d", n)
	return situation.NewGuard("destination-capacity", n == 0, value, "none", "add a hypervisor, or change libvirt.anti_affinity")
}
