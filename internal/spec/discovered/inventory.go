package discovered

import (
	"slices"
	"strings"

	"github.com/forestall/forestall/api/forestall"
)

// InventoryDriver takes the place of a driver's name in a Query.
const InventoryDriver = "inventory"

// Query is the spec of a task with forestall.VerbDiscover that asks for an Inventory.
type Query struct {
	Driver string `json:"driver"`
	Unit   string `json:"unit,omitempty"` // the service to describe
	Port   int    `json:"port,omitempty"` // its port, if the operator has selected one
	// IssuedTLS, if set, asks only whether this spec can have issued certificates on the host.
	IssuedTLS *forestall.GroupSpec `json:"issued_tls,omitempty"`
	// Review, if set, asks only for Inventory.Reviewed, and for the answer to IssuedTLS.
	Review *Review `json:"review,omitempty"`
	// Pull, if set, asks only for the image of this spec, which the host pulls.
	Pull  *forestall.GroupSpec `json:"pull,omitempty"`
	Image string               `json:"image,omitempty"` // the image for Inventory.Engine
}

// HangProbe returns the probe with which a web service is detected, and then checked. It must not request a page:
// that would fail with the service's upstream or database, and no standby would do better.
func HangProbe() forestall.ProbeSpec {
	return forestall.ProbeSpec{Name: "responds", Type: "http", HTTP: &forestall.HTTPCheck{Method: "OPTIONS", Path: "*", Statuses: "200-599"}}
}

// Inventory describes what a host offers to a new group.
type Inventory struct {
	Files    []string  `json:"files,omitempty"` // those of CatalogFiles that exist
	Ports    []int     `json:"ports,omitempty"` // the TCP ports that are in use
	Findings []Finding `json:"findings,omitempty"`
	Unit     UnitState `json:"unit,omitzero"`
	// TLSObstacle is why the answer to Query.IssuedTLS is no.
	TLSObstacle string `json:"tls_obstacle,omitempty"`
	// Reviewed is nil if the agent is from before 0.6.0.
	Reviewed *Reviewed `json:"reviewed,omitempty"`
	// Image is the answer to Query.Pull.
	Image ImageState `json:"image,omitzero"`
	// Engine is why the host cannot run Query.Image, or empty.
	Engine *string `json:"engine,omitempty"`
}

// UnitState describes a systemd service on one host.
type UnitState struct {
	Name      string `json:"name,omitempty"` // which differs from the queried one for an alias
	Installed bool   `json:"installed,omitempty"`
	Running   bool   `json:"running,omitempty"`
	Unusable  string `json:"unusable,omitempty"` // why the systemd driver would reject it
	Data      string `json:"data,omitempty"`     // a file or directory in which it evidently keeps data
	Package   string `json:"package,omitempty"`  // the Debian package of its program
	HTTP      bool   `json:"http,omitempty"`     // it passes HangProbe
}

// Host is a node with its inventory.
type Host struct {
	Node forestall.Node
	Inventory
	Used    int    // the number of its slots in use
	Problem string // why it has no inventory
}

func selectHosts(hosts []Host, keep func(Host) bool) []Host {
	return slices.DeleteFunc(slices.Clone(hosts), func(h Host) bool { return !keep(h) })
}

func nodeIDs(hosts []Host) (ids []forestall.NodeID) {
	for _, h := range hosts {
		ids = append(ids, h.Node.ID)
	}
	return ids
}

func names(hosts []Host) string {
	var all []string
	for _, h := range hosts {
		all = append(all, string(h.Node.ID))
	}
	return strings.Join(all, ", ")
}
