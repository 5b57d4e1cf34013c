package forestall

import "slices"

// KeepsEarlyDefaults reports whether g was created before cluster feature version 7. Such a group keeps
// the defaults of release 0.3.0, also when a spec is applied to it.
func (g Group) KeepsEarlyDefaults() bool { return !g.Timing.LongDefaults }

// RestartsCrashes reports whether a crashed instance of g is restarted in place whatever policy.autonomy is. That is the
// default for the processes that Forestall has started, unless the group is only observed.
func (g Group) RestartsCrashes() bool {
	if p := &g.Spec.Policy; !g.Timing.DefaultRestart || p.Autonomy == Observe || p.AutonomyFor[Restart] != "" {
		return false
	}
	can := g.Spec.Capabilities()
	return !can.FixedMembers && can.Migration == nil && can.Adopt == nil
}

// WithKeptDefaults returns spec with the former defaults that g keeps filled in. They are not stored, so
// they apply at every feature version, and agents of any release receive them as ordinary settings.
func (g Group) WithKeptDefaults(spec GroupSpec) GroupSpec {
	if !g.KeepsEarlyDefaults() || !spec.usesDefaultStatus() {
		return spec
	}
	only200 := func(c *HTTPCheck) *HTTPCheck {
		if c != nil && c.usesDefaultStatus() {
			c = new(*c)
			c.Status = 200
		}
		return c
	}
	spec.Probes = slices.Clone(spec.Probes)
	for i, p := range spec.Probes {
		spec.Probes[i].HTTP = only200(p.HTTP)
	}
	if spec.Process != nil {
		p := *spec.Process
		p.Ready, p.Drain, p.Serve = only200(p.Ready), only200(p.Drain), only200(p.Serve)
		spec.Process = &p
	}
	return spec
}

func (c HTTPCheck) usesDefaultStatus() bool { return c.Status == 0 && c.Statuses == "" }

func (s GroupSpec) usesDefaultStatus() bool {
	for _, c := range s.httpChecks() {
		if c.usesDefaultStatus() {
			return true
		}
	}
	return false
}
