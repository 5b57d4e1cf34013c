package agent

import "github.com/forestall/forestall/agent/internal/assignment"

// Assigned is a resource that this node hosts or probes.
//
// Deprecated: No function of this package takes or returns it.
type Assigned = assignment.Assigned

// Assignment lists everything that this node monitors and routes.
//
// Deprecated: No function of this package takes or returns it.
type Assignment = assignment.Assignment
