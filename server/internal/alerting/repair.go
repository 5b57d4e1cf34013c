package alerting

import (
	"fmt"

	"github.com/forestall/forestall/api/forestall"
)

const repairFailing = "RepairFailing"

// repairAlerts returns an alert for each of the resources that could not be made a standby again.
func repairAlerts(resources []forestall.Resource) (out []forestall.Alert) {
	for _, r := range resources {
		if f := r.Repair; f.Cause != "" && r.Phase != forestall.Retiring {
			out = append(out, forestall.Alert{
				Name: repairFailing, Severity: "warning", Group: r.Group, Node: r.Node, Subject: string(r.ID),
				Summary: fmt.Sprintf("%s cannot rejoin as a standby (cause: %s): %s; to fix: %s", r.ID, f.Cause, f.Error, f.Remedy),
			})
		}
	}
	return out
}
