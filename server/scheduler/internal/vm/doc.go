// Package vm holds the rules and guards that apply only to VMs: live migration, resets, stopped
// and paused guests, affinity and host evacuation.
package vm
