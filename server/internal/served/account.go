// Package served measures the share of its work that a resource gets done, and remembers the service that
// it has lost (docs/adr/0329). It has no clock.
package served

import (
	"math"
	"time"
)

const (
	// Noise is the lost share below which nothing accumulates.
	Noise = 0.2
	// forgiven is the lost time that a second of service makes up for. It balances a loss of Noise.
	forgiven = Noise / (1 - Noise)
	// longestStep is the time for which one measurement can stand.
	longestStep = 2500 * time.Millisecond
	// slack is by how much probes and reports can overstate one stall.
	slack = time.Second
)

// Account holds the service that a resource has lost. The zero value has lost none.
type Account struct {
	Tolerance time.Duration
	// Outage is the time lost since the resource last served its clients, at OutageSince.
	Outage      time.Duration
	OutageSince time.Time
	// Sum is the time lost in all recent outages, less what has been forgiven. See mostPerOutage.
	Sum time.Duration
	// Recent is the lost share, averaged over about the tolerance.
	Recent float64
	// Since and LostAt are the first and the latest loss of the incident. Since is zero between incidents.
	Since, LostAt time.Time
	// Unreliable is true from when Sum reaches its limit until the incident ends.
	Unreliable bool

	at     time.Time
	byLoad time.Duration // the part of Sum that the current overload has added
}

// Calm returns how long a resource must serve for an incident to end.
func Calm(tolerance time.Duration) time.Duration {
	return min(max(tolerance, 10*time.Second), time.Minute)
}

// limit is the Sum that three tolerated stalls in quick succession stay below.
func (a *Account) limit() time.Duration { return a.Tolerance*5/2 + 2*slack }

// mostPerOutage returns how much one outage can add to Sum: a third of the limit, so that three stalls stay below it.
// Under a short tolerance it is more, because evidence looks for a shared cause only once Sum has reached 3 s.
func (a *Account) mostPerOutage() time.Duration {
	return max(a.limit()/3, min(a.Tolerance+slack, 5*time.Second))
}

func scale(d time.Duration, by float64) time.Duration { return time.Duration(float64(d) * by) }

// Add records the share of the work that was lost since the previous call of Add or Skip.
func (a *Account) Add(lost float64, now time.Time) {
	step := a.Skip(now)
	if lost >= Noise {
		a.Lose(lost, min(step, longestStep), now)
		return
	}
	a.Outage, a.Sum = 0, max(0, a.Sum-scale(step, forgiven))
	if a.average(lost, step); now.Sub(a.LostAt) >= Calm(a.Tolerance) {
		a.Since, a.Unreliable = time.Time{}, false
	}
}

// Skip passes over a time about which nothing is known, and returns its length.
func (a *Account) Skip(now time.Time) (step time.Duration) {
	if !a.at.IsZero() {
		step = max(0, now.Sub(a.at))
	}
	if now.After(a.at) {
		a.at = now
	}
	return step
}

// Lose records a loss that lasted for the time d until now.
func (a *Account) Lose(share float64, d time.Duration, now time.Time) {
	if a.Outage == 0 {
		a.OutageSince = now.Add(-d)
	}
	if a.Since.IsZero() {
		a.Since = now.Add(-d)
	}
	lost := scale(d, share)
	counted := min(lost, max(0, a.mostPerOutage()-a.Outage))
	a.Sum = min(max(0, a.Sum+counted-scale(d-lost, forgiven)), a.limit())
	a.Outage, a.LostAt, a.Unreliable = a.Outage+lost, now, a.Unreliable || a.Sum == a.limit()
	a.average(share, d)
}

// Attribute records whether an overload explains the loss since an earlier state of a. That loss does not
// count against the resource once it has another fault.
func (a *Account) Attribute(toLoad bool, earlier Account) {
	switch a.byLoad = min(a.byLoad, earlier.Sum); {
	case toLoad && (a.byLoad > 0 || !earlier.Unreliable):
		a.byLoad += max(0, a.Sum-earlier.Sum)
	case !toLoad && a.byLoad > 0:
		a.Sum, a.Unreliable, a.byLoad = max(0, a.Sum-a.byLoad), false, 0
	}
}

func (a *Account) average(share float64, over time.Duration) {
	a.Recent = share + (a.Recent-share)*math.Exp(-over.Seconds()/a.Tolerance.Seconds())
}
