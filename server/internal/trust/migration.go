package trust

import (
	"fmt"
	"slices"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/api/forestallpb"
	"github.com/forestall/forestall/api/rpc"
	"github.com/forestall/forestall/server/internal/agentlink"
)

// IssueMigrationCertificate implements rpc.SecurityBackend. A certificate lets its holder connect to any incoming
// migration, so only a node that has a VM, or is about to receive one, gets it.
func (rot *Rotation) IssueMigrationCertificate(c rpc.Caller, group forestall.GroupID, request []byte) (*forestallpb.IssueMigrationCertificateResponse, error) {
	state := rot.Raft.State()
	n, err := agentlink.RegisteredNode(state, forestall.NodeID(c.Name), c.Key)
	if err != nil {
		return nil, err
	}
	g, _ := state.Group(group)
	op, running := state.Operation(g.Operation)
	hosts := slices.ContainsFunc(state.ResourcesOf(group), func(r forestall.Resource) bool { return r.Node == n.ID })
	if g.Spec.Capabilities().Migration == nil || !running || !hosts && op.Node != n.ID {
		return nil, fmt.Errorf("%w: no operation of group %s moves a VM from or to %s", forestall.ErrRefused, group, n.ID)
	}
	ring, out := rot.Keys.Current(), new(forestallpb.IssueMigrationCertificateResponse)
	for i, parent := range ring.CAs {
		ca, err := parent.MigrationCA()
		if err != nil {
			return nil, err
		}
		if out.CaBundle = append(out.CaBundle, ca.CertificatePEM()...); i > 0 {
			continue
		}
		if out.Certificate, err = ca.IssueMigration(request, n.Address); err != nil {
			return nil, fmt.Errorf("csr: %w: %w", forestall.ErrInvalid, err)
		}
	}
	return out, nil
}
