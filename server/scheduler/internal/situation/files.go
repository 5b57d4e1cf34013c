package situation

import "github.com/forestall/forestall/server/internal/facts"

// WithoutFiles reports whether the instance m can be replaced or removed without leaving files behind.
func (k *Group) WithoutFiles(m *Member) bool {
	return facts.WithoutFiles(&k.In.Spec, k.Observed(m) && m.Seen.DataEmpty)
}
