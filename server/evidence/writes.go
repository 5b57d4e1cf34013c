package evidence

import (
	"math"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// fewestDeclined is how many recent rejections rule out a single mistake of a client.
const fewestDeclined = 3

// statements holds the recent writes and rejections of a database, through all routers. The counts fall to 1/e in clientMemory.
type statements struct {
	writes, declined float64
	at, declinedAt   time.Time
}

func (s *statements) add(before, e *forestall.EndpointStatus, at time.Time) {
	writes, declined := e.Writes-min(e.Writes, before.Writes), e.Declined-min(e.Declined, before.Declined)
	if writes+declined == 0 {
		return
	}
	kept := math.Exp(-at.Sub(s.at).Abs().Seconds() / clientMemory.Seconds())
	if declined > 0 && at.Sub(s.declinedAt) > clientMemory { // earlier writes say nothing about a new fault
		kept = 0
	}
	s.writes, s.declined, s.at = s.writes*kept+float64(writes), s.declined*kept+float64(declined), at
	if declined > 0 {
		s.declinedAt = at
	}
}

func (s *statements) mostlyDeclined(now time.Time) bool {
	return now.Sub(s.declinedAt) <= clientMemory && s.declined >= fewestDeclined && s.declined > s.writes
}
