package fsm

import (
	"maps"
	"slices"
	"strings"

	"github.com/forestall/forestall"
)

// Volatile reports whether the group's resources keep no log of their writes, so that a
// crashed one restarts empty or from an older snapshot.
func Volatile(spec forestall.GroupSpec) bool {
	if spec.Redis == nil {
		return false
	}
	volatile := false
	for _, name := range slices.Sorted(maps.Keys(spec.Redis.Settings)) { // the last spelling applies
		if strings.EqualFold(name, "appendonly") {
			volatile = !strings.EqualFold(strings.Trim(spec.Redis.Settings[name], `"' `), "yes")
		}
	}
	return volatile
}

// RestartPosition returns the position that a restarted primary must have, so that a
// standby at position standby does not lose its data by replicating from it. It is zero
// if the database itself refuses such a primary.
func RestartPosition(spec forestall.GroupSpec, standby forestall.Position) forestall.Position {
	switch {
	case spec.Redis == nil:
		return forestall.Position{}
	case Volatile(spec):
		return standby
	}
	// An append-only file has no offset. The timeline still reveals a lost or outdated file.
	return forestall.Position{Timeline: standby.Timeline}
}
