package diagnose

import (
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/internal/spec/specref"
)

// ChangeSpec returns the remedy for a warning that a change of a group's spec resolves.
func ChangeSpec(change string) string {
	return change + " in the spec, then run: forestall group apply -f FILE"
}

// Spec checks the choices in a group's spec: its data-loss policy, its router and its encryption.
// awaitsRestart is true while a server needs a restart to get its certificate.
func (r *Report) Spec(s forestall.GroupSpec, awaitsRestart bool) {
	can := s.Capabilities()
	check := func(name string, ok bool, detail, change string) {
		if ok {
			r.Pass(name)
		} else {
			r.Advise(name, "group", string(s.ID), detail, ChangeSpec(change))
		}
	}
	if database := can.HoldsData && can.Migration == nil && !can.FixedMembers; database {
		_, chosen := s.Policy.AutonomyFor[forestall.Failover]
		change := "set policy.autonomy_for.failover to auto (accepts the loss) or recommend"
		if can.Keys.Sync != "" {
			change = "set " + can.Keys.Sync + " to 1, or " + change
		}
		check("data-loss", can.Sync.Standbys > 0 || chosen, "replication is asynchronous, so a failover may lose acknowledged writes", change)
		check("routing", s.Listen != nil, "clients bypass the router, so nothing checks that they reach the current primary", "set listen.address")
	}
	var paths, changes []string
	for _, p := range specref.PlaintextOf(s, awaitsRestart) {
		if paths = append(paths, p.Path); p.Change != "" {
			changes = append(changes, p.Change)
		}
	}
	if detail := "not encrypted: " + strings.Join(paths, "; "); len(paths) > 0 && len(changes) == 0 {
		r.Advise("encryption", "group", string(s.ID), detail, "forestall group restart "+string(s.ID))
	} else {
		check("encryption", len(paths) == 0, detail, strings.Join(changes, " and "))
	}
}
