// Package balance implements adaptive load balancing. It picks an endpoint for each
// request and shifts traffic away from underperforming endpoints before they are
// marked failed.
//
// It only ever reduces a route's weights. Endpoints are compared with each other, not
// with fixed thresholds, so nothing changes when all are equally unhealthy. The
// package has no clock and does no I/O: the router supplies all observations.
package balance

import (
	"fmt"
	"math"
	"slices"
	"time"
)

const (
	// late is how many times as long as usual an answer takes that is as good as none.
	late = 3
	// recent is how long an answer counts, and forgive how long the worst is
	// remembered, both until 1/e of it is left: up at once and down slowly, as the peak
	// EWMA of Finagle.
	recent  = 2 * time.Second
	forgive = 5 * time.Second
	// avoidFrom is the share of its work that an endpoint must spoil, beyond the others'
	// and beyond chance, before it gets less. Then it gets so much that it spoils no more
	// than tolerated of what its weight stands for; below that it is well again.
	avoidFrom, tolerated = 0.05, 0.01
	// chance is how many standard deviations of a count are no news.
	chance = 3
	// least is the part of its weight that is never taken, by which it is seen when an
	// endpoint is well again.
	least = 0.01
	// margin is by how much a Failure Score must be above the others', in percent: a
	// move's destination must be as much below.
	margin = 20
	// enough is the part of all weights that remains, whatever is taken: no endpoint
	// gets more than twice its share because others are avoided.
	enough = 0.5
	// noise is what two answers may differ by for no reason.
	noise = time.Millisecond
	// A new endpoint begins with newPart of its weight, and has all after warmUp.
	newPart = 0.1
	warmUp  = 10 * time.Second
)

// Seen holds a router's observations of an endpoint since its last report.
type Seen struct {
	Answers  int           // responses received or overdue
	Took     time.Duration // total response time, excluding network round trips
	Late     int           // responses slower than Balance.Late
	Failures int           // failed connections and requests
	Score    float64       // Failure Score in percent; 0 if unknown
}

// Endpoint is one target of a route. The zero value receives no traffic.
type Endpoint struct {
	Weight  int       // weight in the route, in percent
	Suspect time.Time // until this time, the endpoint is picked only as a last resort
	Since   time.Time // when it was added to existing endpoints; zero for initial endpoints
	// Near is the endpoint's locality-aware share of traffic while all endpoints are
	// healthy. The shares sum to 1. Traffic taken from an endpoint is redistributed by
	// weight. If all shares are 0, only the weights are used.
	Near float64

	credit  int     // of Pick
	did     work    // of late, the older the less
	score   float64 // Failure Score
	spoils  float64 // the share of its work, beyond the others' and chance: the worst, as far as it is not forgotten
	part    float64 // of its weight that it gets; 0: all, it was never weighed
	avoided bool    // for what it spoils
	why     reason
}

// work is what requests came to; took in seconds.
type work struct{ answers, took, late, failures float64 }

func (w work) all() float64 { return w.answers + w.failures }
func (w work) bad() float64 { return w.late + w.failures }

// reason is what was seen when an endpoint was at its worst: shares, and scores.
type reason struct {
	failures, late, others float64
	limit                  time.Duration // past which an answer was late
	score, scores          float64       // its own, and the others'
	isNew                  bool
}

func (r reason) String() string {
	switch {
	case r.failures > r.late:
		return fmt.Sprintf("%.0f %% of its requests failed (other endpoints: %.0f %% failed or slow)", 100*r.failures, 100*r.others)
	case r.late > 0:
		return fmt.Sprintf("%.0f %% of its responses took longer than %s (other endpoints: %.0f %% failed or slow)", 100*r.late, r.limit.Round(100*time.Microsecond), 100*r.others)
	case r.score > 0:
		return fmt.Sprintf("its Failure Score is %.0f %% (other endpoints: %.0f %%)", r.score, r.scores)
	default:
		return "new endpoint in slow start"
	}
}

// Part returns the fraction of its weight that the endpoint receives, in (0, 1], and
// the reason for any reduction.
func (e *Endpoint) Part() (part float64, why string) {
	if part = e.gets(); part == 1 {
		return 1, ""
	}
	return part, e.why.String()
}

func (e *Endpoint) gets() float64 {
	if e.part == 0 {
		return 1
	}
	return e.part
}

// Reset sets e's weight, and clears its locality share and round-robin credit.
func (e *Endpoint) Reset(weight int) { e.Weight, e.Near, e.credit = weight, 0, 0 }

// Balance holds the load balancing state of one route. The zero value has no
// endpoints.
type Balance struct {
	Ends []Endpoint
	// Late is the threshold for a slow response, as last computed by Weigh. It is 0 if
	// there is no basis for comparison.
	Late time.Duration

	at time.Time // of the last Weigh
}

// Weigh updates each endpoint's effective weight from the latest observations. seen
// must have one entry per endpoint.
func (b *Balance) Weigh(seen []Seen, now time.Time) {
	since := max(now.Sub(b.at), 0)
	b.at = now
	all := b.note(seen, fade(since, recent))
	score := b.usual(func(e *Endpoint) (float64, bool) { return e.score, true })
	best := 0.0
	for i := range b.Ends {
		e := &b.Ends[i]
		if e.Weight == 0 {
			e.part, e.spoils, e.avoided = 0, 0, false
			continue
		}
		e.part = max(least, e.earned(all, b.Late, fade(since, forgive))*e.foretold(score)*e.warm(now))
		best = max(best, e.part)
	}
	sum, left := 0.0, 0.0
	for i := range b.Ends {
		e := &b.Ends[i]
		e.part /= max(best, least) // the best of them is as good as any
		sum += float64(e.Weight)
		left += float64(e.Weight) * e.part
	}
	if left >= enough*sum {
		return
	}
	for i := range b.Ends { // too much would be taken: each gets back the same part of its loss
		b.Ends[i].part = 1 - (1-b.Ends[i].part)*(1-enough)*sum/(sum-left)
	}
}

// Trust restores every endpoint's full weight until the next call to Weigh.
func (b *Balance) Trust() {
	for i := range b.Ends {
		b.Ends[i].part = 0
	}
}

// fade is what is left after d of something that has this time constant.
func fade(d, constant time.Duration) float64 {
	return math.Exp(-d.Seconds() / constant.Seconds())
}

// usual is the lower median, so that half of the endpoints may be ill, of what those
// with a weight have.
func (b *Balance) usual(of func(*Endpoint) (value float64, has bool)) float64 {
	var all []float64
	for i := range b.Ends {
		if v, ok := of(&b.Ends[i]); ok && b.Ends[i].Weight > 0 {
			all = append(all, v)
		}
	}
	if len(all) == 0 {
		return 0
	}
	slices.Sort(all)
	return all[(len(all)-1)/2]
}

// note adds what was seen to what is left of what was, finds out what is late, and
// returns the work of all endpoints together.
func (b *Balance) note(seen []Seen, left float64) (all work) {
	for i, s := range seen {
		e := &b.Ends[i]
		e.score = s.Score
		e.did.answers = e.did.answers*left + float64(s.Answers)
		e.did.took = e.did.took*left + s.Took.Seconds()
		e.did.late = e.did.late*left + float64(s.Late)
		e.did.failures = e.did.failures*left + float64(s.Failures)
		if e.Weight > 0 {
			all.answers, all.late, all.failures = all.answers+e.did.answers, all.late+e.did.late, all.failures+e.did.failures
		}
	}
	b.Late = 0
	if took := b.usual(func(e *Endpoint) (float64, bool) { return e.did.took / e.did.answers, e.did.answers > 0.1 }); took > 0 {
		b.Late = late * (time.Duration(took*float64(time.Second)) + noise)
	}
	return all
}

// earned is the part of its weight that an endpoint gets for what it did, compared
// with the others.
func (e *Endpoint) earned(all work, limit time.Duration, left float64) float64 {
	n, bad := e.did.all(), e.did.bad()
	others := (all.bad() - bad + 0.5) / (all.all() - n + 1) // where little is known of them, half
	expected := n * others
	if !e.avoided { // who is avoided has few requests, and each of them tells
		expected += chance * math.Sqrt(expected+1)
	}
	spoils := max(bad-expected, 0) / max(n, 1)
	if e.spoils = e.spoils*left + spoils*(1-left); spoils >= e.spoils {
		e.spoils = spoils
		e.why = reason{failures: e.did.failures / max(n, 1), late: e.did.late / max(n, 1), others: others, limit: limit}
	}
	if e.avoided = e.spoils >= avoidFrom || e.avoided && e.spoils > tolerated; !e.avoided {
		e.why = reason{}
		return 1
	}
	return tolerated / e.spoils
}

// foretold is the part that an endpoint gets for its Failure Score, where that is
// usual.
func (e *Endpoint) foretold(usual float64) float64 {
	above := e.score - usual - margin
	if !(above > 0) {
		return 1
	}
	e.why.score, e.why.scores = e.score, usual
	return 1 - min(above/(100-margin), 1)
}

// warm is the part that an endpoint gets for its age.
func (e *Endpoint) warm(now time.Time) float64 {
	age := max(now.Sub(e.Since), 0)
	if age >= warmUp {
		return 1
	}
	e.why.isNew = true
	return newPart + (1-newPart)*age.Seconds()/warmUp.Seconds()
}
