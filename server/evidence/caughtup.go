package evidence

import "github.com/forestall/forestall"

// caughtUp reports whether standby r has received everything that the primary among members
// had written when it last reported.
func (s *Store) caughtUp(members []forestall.ResourceID, r *resource) bool {
	var primary forestall.Observed
	for _, id := range members {
		if m := s.resources[id]; m != nil && m.observed.Data != nil && m.observed.Data.Role == forestall.RoleWriter && m.observed.At.After(primary.At) {
			primary = m.observed
		}
	}
	if primary.Data == nil {
		return false
	}
	written, has := primary.Data.Received, r.observed.Data.Received
	return written.Known() && has.Timeline == written.Timeline && !has.Less(written)
}
