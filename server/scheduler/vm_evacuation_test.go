package scheduler

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/scheduler/internal/fleet"
	"github.com/forestall/forestall/server/scheduler/internal/policy"
	"github.com/forestall/forestall/server/scheduler/internal/situation"
)

// hypervisorsAtRisk returns a world with three VMs of 10 GiB on east-1, and one on east-2.
func hypervisorsAtRisk(t *testing.T, permille int, left time.Duration) *world {
	w := newWorld(t)
	for i, node := range []forestall.NodeID{"east-1", "east-1", "east-1", "east-2"} {
		group := forestall.GroupID(fmt.Sprint("vm", i))
		id := forestall.ResourceID(group + "-1")
		w.must(fsm.PutGroup{Spec: forestall.GroupSpec{
			Schema: forestall.SchemaGroup, ID: group, Kind: forestall.VM, Driver: "libvirt", Home: "east", WriterPolicy: forestall.Multi, Policy: forestall.Policy{Autonomy: forestall.Auto},
			Libvirt: &forestall.LibvirtSpec{Image: "/guest", Storage: forestall.StorageShared, Migration: forestall.MigrationSpec{Environments: []forestall.EnvironmentID{"west"}}},
		}})
		w.addActive(id, node)
		w.must(fsm.SetVM{Resource: id, VM: forestall.VMInfo{Domain: string(id), Memory: 10 << 30, Definition: "stored"}})
		w.v.Nodes[node] = situation.NodeObservation{Alive: true, Connected: true, Risk: 90}
		w.v.Seen[id] = situation.Observation{Running: "yes", Ready: true, At: w.now}
		w.v.Scores[id] = situation.Score{
			Permille: permille, Recent: slices.Repeat([]int{permille}, 32), Cause: forestall.CauseHost, Hypervisor: true, Signals: 2, At: w.now, LowerMS: left.Milliseconds(),
		}
	}
	return w
}

func TestHypervisorIsEvacuatedInParallel(t *testing.T) {
	for name, c := range map[string]struct {
		permille int
		left     time.Duration
		free     int64 // on each destination
		vetoes   []string
	}{
		"one host at a time":    {990, 0, 0, []string{"", "", "", "budget-domain"}},
		"memory for two VMs":    {990, 0, 15 << 30, []string{"", "", "destination-capacity", "destination-capacity"}},
		"early to be in time":   {700, 8 * time.Minute, 0, []string{"", "", "", "suspicion"}},
		"enough time remaining": {700, 15 * time.Minute, 0, slices.Repeat([]string{"suspicion"}, 4)},
	} {
		w := hypervisorsAtRisk(t, c.permille, c.left)
		for id, n := range w.v.Nodes {
			if n.MemoryFree = c.free; n.Risk > 0 {
				n.MemoryFree = 1
			}
			w.v.Nodes[id] = n
		}
		check := func(i int, d forestall.Decision) {
			if policy.FirstVeto(d) != c.vetoes[i] || (d.Operation == forestall.Migrate) != (c.vetoes[i] == "") {
				t.Errorf("%s: %s has veto %q, want %q: %s", name, d.Group, policy.FirstVeto(d), c.vetoes[i], d.Reason)
			}
			if _, identical, err := policy.Rerun(d); !identical {
				t.Errorf("%s: the decision is not reproducible: %v", name, err)
			}
		}
		for i, d := range fleet.Plan(w.s, w.v, w.now) {
			check(i, d)
			check(i, fleet.Plan(w.s, w.v, w.now)[i]) // running operations count like earlier decisions
			if d.Operation != "" {
				op := policy.Start(d, forestall.OperationID(d.Group), w.s)
				op.Step = "check"
				w.must(fsm.StartOperation{Operation: op})
			}
		}
	}
}
