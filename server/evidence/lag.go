package evidence

import (
	"slices"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// lagSample is how much of the primary's last reported log a standby lacked.
type lagSample struct {
	bytes forestall.Bytes
	at    time.Time
}

// withLag appends a standby's report to its samples of the last recentWrites.
func withLag(samples []lagSample, primary forestall.DataState, received forestall.Position, at time.Time) []lagSample {
	if !primary.Received.Known() || !received.Known() {
		return samples
	}
	lag := primary.LogSize(received, primary.Received)
	// A sample that is not larger than a later one can never be the peak.
	samples = slices.DeleteFunc(samples, func(s lagSample) bool { return s.bytes <= lag || at.Sub(s.at) > recentWrites })
	return append(samples, lagSample{lag, at})
}

// PeakLag returns the most log that a standby has lacked since a time within the last 10 s, or
// else at its last report. known is false until both it and the primary have reported.
func (s *Store) PeakLag(id forestall.ResourceID, since time.Time) (lag forestall.Bytes, known bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if g := s.groups[s.groupOf[id]]; g != nil {
		for _, sample := range g.progress[id].lag {
			if lag, known = sample.bytes, true; sample.at.After(since) {
				break
			}
		}
	}
	return lag, known
}
