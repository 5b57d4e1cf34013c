package reads

import (
	"slices"
	"sort"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

// history records when the end of a group's log reached each position. A standby cannot
// measure its own lag, because it does not know about the log that it has not received.
type history struct {
	samples []sample  // in ascending order
	until   time.Time // when the last sample was last known to be the end of the log
}

type sample struct {
	position forestall.Position
	at       time.Time
}

// add records that the log ended at p. It keeps the samples that are needed to measure a lag
// of up to keep.
func (h *history) add(p forestall.Position, at time.Time, keep time.Duration) {
	if !p.Known() || at.Before(h.until) {
		return
	}
	h.samples = h.samples[:h.firstAfter(p)] // a restore can move the log back
	if h.end().CompareTimeline(p) != 0 {    // the time without a primary does not count as lag
		for i := range h.samples {
			h.samples[i].at = h.samples[i].at.Add(at.Sub(h.until))
		}
	}
	if h.until = at; h.end() != p {
		h.samples = append(h.samples, sample{p, at})
	}
	for len(h.samples) > 1 && at.Sub(h.samples[1].at) > keep {
		h.samples = h.samples[1:]
	}
}

func (h *history) end() forestall.Position {
	if len(h.samples) == 0 {
		return forestall.Position{}
	}
	return h.samples[len(h.samples)-1].position
}

func (h *history) firstAfter(p forestall.Position) int {
	return sort.Search(len(h.samples), func(i int) bool { return p.Less(h.samples[i].position) })
}

// lag returns the age of the oldest write that a standby had not replayed at the given time.
// If the standby is behind the whole history, known is false and lag is only a lower bound.
func (h *history) lag(replayed forestall.Position, at time.Time) (lag time.Duration, known bool) {
	i := h.firstAfter(replayed)
	if i < len(h.samples) {
		lag = max(0, min(at.Sub(h.samples[i].at), h.until.Sub(h.samples[i].at)))
	}
	return lag, i > 0
}

// lagBytes returns the amount of log that a standby had not replayed at the given time.
func (h *history) lagBytes(primary forestall.DataState, replayed forestall.Position, at time.Time) forestall.Bytes {
	for i, s := range slices.Backward(h.samples) {
		if i == 0 || !s.at.After(at) {
			return primary.LogSize(replayed, s.position)
		}
	}
	return 0
}
