package alerting

import (
	"fmt"
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
	"github.com/forestall/forestall/server/fsm"
	"github.com/forestall/forestall/server/internal/facts"
)

const checksumFailure = facts.ChecksumAlert

// checksumAlerts returns an alert for each database of a resource that has read a corrupt page. A crash
// clears the server's counters but repairs nothing, so an alert lasts until an operator resets them or the
// resource is removed.
func checksumAlerts(state fsm.State, observed func(forestall.ResourceID) (forestall.Observed, bool)) (out []forestall.Alert) {
	firing := map[string]bool{}
	for _, a := range state.Alerts() {
		if a.Name != checksumFailure || !a.Ended.IsZero() {
			continue
		}
		id, database, _ := strings.Cut(a.Subject, "/")
		r, exists := state.Resource(forestall.ResourceID(id))
		seen, _ := observed(r.ID)
		if c := seen.Checksums; exists && (c == nil || slices.Contains(c.Failed, database) || c.ResetAt.Before(a.Since)) {
			out, firing[a.Subject] = append(out, a), true
		}
	}
	for g := range state.Groups() {
		if g.Spec.Kind != forestall.Database {
			continue
		}
		for _, r := range state.ResourcesOf(g.Spec.ID) {
			if seen, _ := observed(r.ID); seen.Checksums != nil {
				for _, database := range seen.Checksums.Failed {
					if a := checksumAlert(r, database); !firing[a.Subject] && len(out) < maxSurveyAlerts {
						out = append(out, a)
					}
				}
			}
		}
	}
	return out
}

func checksumAlert(r forestall.Resource, database string) forestall.Alert {
	remedy := fmt.Sprintf("replace this standby before it is promoted (forestall group standby remove %s %s)", r.Group, r.ID)
	if r.Role == forestall.RoleWriter {
		remedy = fmt.Sprintf("switch over to an intact standby (forestall group switchover %s) and replace %s, or restore a backup", r.Group, r.ID)
	}
	return forestall.Alert{
		Name: checksumFailure, Severity: "critical", Group: r.Group, Node: r.Node, Subject: fmt.Sprintf("%s/%.63s", r.ID, database),
		Summary: fmt.Sprintf("%s has a corrupt page in database %.63q, which its log names; check the disk of %s, and %s; "+
			"after a repair in place, run SELECT pg_stat_reset() in that database on %[1]s", r.ID, database, r.Node, remedy),
	}
}
