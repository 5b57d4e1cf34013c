// Package scheduler decides what to do for each group.
//
// [Assess] derives the health of resources from recent evidence. [Plan] takes the
// cluster state, the leader's observations and the time, and returns one decision per
// group. A decision to do nothing also has a reason.
//
// Both are pure functions that compute with integers. Every server therefore reaches
// the same decision from the same input, and [Rerun] can reproduce a stored decision
// byte for byte.
//
// This package is the planner's API. Each package under internal/ does one job, and imports
// only packages above it in this list:
//
//	situation   one group's snapshot, and what follows from it
//	health      health transitions, storm mode and the withdrawal of proposals
//	placement   the environment and node of a new resource
//	guards      the conditions under which an operation may start
//	vm          rules and guards for VMs
//	policy      the table of rules, and the decision for one group
//	fleet       snapshots from the cluster state, and budgets shared between groups
//	protection  what the policy would decide after a failure or a forecast
package scheduler
