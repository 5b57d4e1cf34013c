package forestall

import "slices"

// Reaches reports whether the group may use nodes in an environment to route or probe.
func (s GroupSpec) Reaches(e EnvironmentID) bool {
	return !s.Confined || e == s.Home ||
		slices.ContainsFunc(s.Standbys, func(r StandbyRule) bool { return r.Environment == e }) ||
		s.Libvirt != nil && slices.Contains(s.Libvirt.Migration.Environments, e)
}

// RoutedBy reports whether a node's router serves the group.
func (s GroupSpec) RoutedBy(n Node) bool {
	if s.Listen == nil {
		return false
	}
	return slices.Contains(s.Listen.Nodes, n.ID) || len(s.Listen.Nodes) == 0 && s.Reaches(n.Environment)
}
