package traffic

import (
	"fmt"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

const (
	// Slow requests come in bursts, so each window counts once. One in which the canary is twice as slow
	// gives a point, and one in which it is far slower two. A good one takes two away.
	window     = 10 * time.Second
	slowPoints = 6
)

// slower is a way in which a canary can be slow: the share tolerance of its requests may be slower by the
// given number of doublings. The entries of LatencyCounts before first are never slow.
type slower struct {
	doublings, first int
	tolerance        float64
}

var (
	twice     = slower{1, 5, 0.1} // from 16 ms
	fourTimes = slower{2, 5, 0.1}
	onePage   = slower{4, 9, 0.005} // from 256 ms
)

// slowness finds a canary that stays far slower than its peers.
type slowness struct {
	canary, peers forestall.LatencyCounts // of the current window
	since         time.Time
	warm          bool // the first window has ended
	points        int
}

func describe(c forestall.LatencyCounts) string {
	if c == (forestall.LatencyCounts{}) {
		return "no requests"
	}
	at := func(q float64) time.Duration { return max(c.Quantile(q), time.Millisecond).Round(time.Millisecond) }
	return fmt.Sprintf("p50 %s, p99 %s", at(0.5), at(0.99))
}

// from returns the share of the requests in entry first or later.
func from(c *forestall.LatencyCounts, first int) (s share) {
	for i, n := range c {
		if s.all += float64(n); i >= first {
			s.bad += float64(n)
		}
	}
	return s
}

// chance returns the lowest probability, over all limits, that as many of the canary's requests exceed a
// limit that is doubled as how describes, as the peers' requests exceed the limit itself.
func (s *slowness) chance(how slower) float64 {
	lowest := 1.0
	for first := how.first; first < len(s.canary); first++ {
		slow := from(&s.canary, first)
		if slow.rate() <= how.tolerance {
			break
		}
		chance := slow.chance(from(&s.peers, first-how.doublings), how.tolerance)
		if s.points == 0 && slow.bad < minBad { // the first requests of any release may be slow
			chance = max(chance, 2*likely)
		}
		lowest = min(lowest, chance)
	}
	return lowest
}

func (s *slowness) add(canary, peers forestall.LatencyCounts, now time.Time) {
	for i := range canary {
		s.canary[i], s.peers[i] = s.canary[i]+canary[i], s.peers[i]+peers[i]
	}
	if s.since.IsZero() {
		s.since = now
	}
	if now.Sub(s.since) < window || s.points >= slowPoints {
		return
	}
	switch chance, requests := min(s.chance(twice), s.chance(onePage)), from(&s.canary, 0).all; {
	case s.warm && min(s.chance(fourTimes), s.chance(onePage)) <= likely:
		s.points += 2
	case chance <= likely:
		s.points++
	case chance == 1 && (requests > 0 || s.peers == forestall.LatencyCounts{}):
		s.points = max(0, s.points-2)
	default: // it needs more requests
		return
	}
	*s = slowness{since: now, warm: true, points: s.points}
}

func (s *slowness) result() forestall.Judgement {
	switch {
	case s.points >= slowPoints:
		return forestall.Fail
	case s.points > 0 || min(s.chance(twice), s.chance(onePage)) <= likely:
		return forestall.Inconclusive
	}
	return forestall.Pass
}
