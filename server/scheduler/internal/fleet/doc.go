// Package fleet builds snapshots from the cluster state and plans all groups in order of
// priority. Each decision counts against the budgets and free slots of the following ones.
package fleet
