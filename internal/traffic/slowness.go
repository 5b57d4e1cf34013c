package traffic

import (
	"fmt"
	"time"

	"github.com/forestall/forestall/api/forestall"
)

const (
	// Slow requests come in bursts, so each window counts once. One in which the canary is twice as slow
	// gives a point, and one in which it is four times as slow two. A good one takes two away.
	window     = 10 * time.Second
	slowPoints = 6
	// slowTolerance is the share of the requests that may be slower.
	slowTolerance = 0.1
	// firstSlow is the first entry of LatencyCounts that can count as slow, from 16 ms.
	firstSlow = 5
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
	return fmt.Sprintf("p50 %s, p95 %s", at(0.5), at(0.95))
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
// limit that is doubled the given number of times, as the peers' requests exceed the limit itself.
func (s *slowness) chance(doublings int) float64 {
	lowest := 1.0
	for first := firstSlow; first < len(s.canary); first++ {
		slow := from(&s.canary, first)
		if slow.rate() <= slowTolerance {
			break
		}
		lowest = min(lowest, slow.chance(from(&s.peers, first-doublings), slowTolerance))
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
	switch chance, requests := s.chance(1), from(&s.canary, 0).all; {
	case s.warm && s.chance(2) <= likely:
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
	case s.points > 0 || s.chance(1) <= likely:
		return forestall.Inconclusive
	}
	return forestall.Pass
}
