package agent

import (
	"io"
	"math"
	"os"
	"slices"

	"github.com/forestall/forestall/agent/act"
	"github.com/forestall/forestall/agent/internal/assignment"
	"github.com/forestall/forestall/agent/internal/datadir"
	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/drivers"
)

// StoredResources returns the resources that have a directory on this node, for use without the agent and
// the servers. Role is that of the last assignment, or empty if that no longer lists the resource.
// Spec is empty if none is stored. The epoch is above every real one. If the assignment is unreadable,
// StoredResources returns the resources together with the error.
func StoredResources(cfg Config) (all []drivers.Ref, _ error) {
	dir := datadir.At(cfg.DataDir)
	store, err := assignment.Open(dir)
	own := store.Current().Own()
	entries, _ := os.ReadDir(dir.Path("resources")) // missing before the first start
	for _, e := range entries {
		id := forestall.ResourceID(e.Name())
		ref := drivers.Ref{Resource: id, Node: cfg.Node, Epoch: math.MaxInt64, Dir: dir.Resource(id), Host: cfg.Address}
		spec, _ := act.StoredSpec(cfg.DataDir, id)
		if i := slices.IndexFunc(own, func(as assignment.Assigned) bool { return as.Resource.ID == id }); i >= 0 {
			if ref.Role = forestall.RoleStandby; own[i].Resource.IsActive() {
				ref.Role = own[i].Resource.Role
			}
			if allowed, forbidden := cfg.allowPolicy().Restrict(own[i].Spec); forbidden == nil || spec.ID == "" {
				spec = allowed
			}
		}
		ref.Group, ref.Spec = spec.ID, spec
		all = append(all, ref)
	}
	return all, err
}

// LockDataDir keeps an agent from starting until the result is closed. It fails if one is running.
func LockDataDir(cfg Config) (io.Closer, error) { return datadir.Open(cfg.DataDir) }
