//go:build race

package process

// raceEnabled makes tests skip memory limits, which would also count the race detector's
// memory.
const raceEnabled = true
