package operation

import (
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

// Fenceable returns the commands that record whether lease expiry stops the primary of
// group g, based on its agent's latest report. Only a fresh report confirms that, but a report
// of any age withdraws it.
func Fenceable(s fsm.State, g forestall.GroupID, seen map[forestall.ResourceID]Observation, now time.Time) []fsm.Command {
	var c []fsm.Command
	group, _ := s.Group(g)
	all := s.ResourcesOf(g)
	unfenceableWriter := func(r forestall.Resource) bool { return r.Tier == "" && seen[r.ID].Unfenceable != "" }
	for _, res := range all {
		at, by, promoted := seen[res.ID], res.Fenceable, res.Role == forestall.RoleWriter
		switch {
		case !s.HoldsLease(res):
		case promoted && at.Running == "no" && !group.Spec.Capabilities().FixedMembers: // only its agent can start it again
		case at.Unfenceable != "":
			by = ""
		case !promoted && slices.ContainsFunc(all, unfenceableWriter): // it is about to run the same command as the former writer
			by = ""
		case now.Sub(at.At) > freshFor:
		case at.Running == "yes", at.Running == "no" && !promoted: // a standby obtains its lease before it starts
			by = facts.StoppedByGuardian(res.Node)
		}
		if by != res.Fenceable {
			c = append(c, fsm.SetFenceable{Resource: res.ID, Fenceable: by})
		}
	}
	return c
}
