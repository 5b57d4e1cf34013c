// Package situation defines the input of the planner. A [Snapshot] holds everything that one
// decision depends on, and is stored with it. A [Group] sorts the members of a snapshot by role
// and answers the questions that rules and guards share. A [Proposal] is an operation that a rule
// asks for.
package situation
