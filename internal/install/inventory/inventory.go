// Package inventory describes what Forestall manages on a host. The agent's program reports it to
// forestall leave and to the package's removal script.
package inventory

import "fmt"

// Host lists the workloads and start gates of a host. Node and DataDir are empty if it has no agent.
type Host struct {
	Node      string     `json:"node"`
	DataDir   string     `json:"data_dir"`
	Workloads []Workload `json:"workloads"`
	Gates     []Gate     `json:"gates"`
}

// Workload is a resource that has not been released or removed.
type Workload struct {
	Group    string `json:"group"`
	Resource string `json:"resource"`
	Dir      string `json:"dir"`
	// Assigned is true if the agent's last assignment lists it, and Active if it is active there.
	Assigned bool `json:"assigned"`
	Active   bool `json:"active"`
	Single   bool `json:"single"` // its group has a single writer
	Running  bool `json:"running"`
}

// Gate is the start gate of a systemd unit.
type Gate struct {
	Unit  string `json:"unit"`
	Group string `json:"group"`
}

func (w Workload) String() string {
	role := "standby"
	switch {
	case !w.Assigned:
		role = "unassigned resource"
	case w.Active && w.Single:
		role = "primary"
	case w.Active:
		role = "active instance"
	}
	return fmt.Sprintf("%s %s of group %s", role, w.Resource, w.Group)
}

// Obstacles names what would stop, or could not start again, without Forestall.
func (h Host) Obstacles() (all []string) {
	for _, w := range h.Workloads {
		if w.Active || !w.Assigned && w.Running {
			all = append(all, w.String())
		}
	}
	for _, g := range h.Gates {
		all = append(all, fmt.Sprintf("%s, which has the start gate of group %s", g.Unit, g.Group))
	}
	return all
}
