// Package policy makes the decision for one group from its snapshot. table.go lists the rules in
// the order in which they are tried, and guardtable.go the guards of each operation.
package policy
