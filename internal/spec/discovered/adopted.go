package discovered

import (
	"cmp"
	"slices"

	"github.com/forestall/forestall/api/forestall"
)

// EachAdopted visits the running database servers that a spec names for adoption.
func EachAdopted(spec forestall.GroupSpec, visit func(node forestall.NodeID, port int)) {
	if p := spec.Postgres; p != nil && p.Adopt != nil {
		for _, a := range append(slices.Clip(p.AdoptReplicas), *p.Adopt) {
			visit(a.Node, cmp.Or(a.Port, DefaultPort(Postgres)))
		}
	}
	if m := spec.MySQL; m != nil && m.Adopt != nil {
		for _, a := range append(slices.Clip(m.AdoptReplicas), *m.Adopt) {
			visit(a.Node, cmp.Or(a.Port, DefaultPort(MySQL)))
		}
	}
	if r := spec.Redis; r != nil && r.Adopt != nil {
		for _, a := range append(slices.Clip(r.AdoptReplicas), *r.Adopt) {
			visit(a.Node, cmp.Or(a.Port, DefaultPort(Redis)))
		}
	}
}
