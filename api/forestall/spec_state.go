package forestall

// Stopped reports whether the spec asks for the group's service or VM to be stopped.
func (s GroupSpec) Stopped() bool {
	return s.State == DesiredStopped || s.Libvirt != nil && s.Libvirt.State == DesiredStopped
}

// StateField returns the key that stops the group, or "" if its driver has none.
func (c Capabilities) StateField() string {
	switch {
	case c.Migration != nil:
		return c.Driver + ".state"
	case c.HoldsData, c.Unmanaged:
		return ""
	}
	return "state"
}

func (s GroupSpec) validateState(f *fieldChecker) {
	switch field := s.Capabilities().StateField(); {
	case s.State == "":
	case field == "":
		f.add("state", s.State, "remove this field: a group with driver "+s.Driver+" cannot be stopped")
	case field != "state":
		f.add("state", s.State, "use "+field+" instead")
	default:
		oneOf(f, "state", s.State, DesiredRunning, DesiredStopped)
	}
}
