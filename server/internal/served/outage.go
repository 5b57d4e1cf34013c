package served

import (
	"slices"
	"time"
)

const (
	// FailingShare is the share of failed requests from which a second belongs to an outage, unless that is usual.
	FailingShare = 0.02
	// FewestFailed is how many requests must fail for an outage to be a problem by itself.
	FewestFailed = 5
	// outageGap is how long the routers must count no trouble for an outage to end.
	outageGap = 5 * time.Second
	// OutagesKeptFor leaves time to store them.
	OutagesKeptFor = 10 * time.Minute
	maxOutages     = 64
)

// Count is what the routers of a group have reported in about one second.
type Count struct {
	Done, Failed int
	// FirstAge and LastAge estimate how long before the count the first and the last of the Done requests completed.
	FirstAge, LastAge time.Duration
	// Waiting is how long a request without a response has waited, if one is queued or overdue.
	Waiting time.Duration
	// Partial is true if a router with clients has not reported.
	Partial bool
	// Unproven is true if clients may be unserved in a way that the routers do not count, as when logins work and commits wait.
	Unproven bool
}

// Outage is a period in which a noticeable share of a group's requests failed, or none completed. Its JSON form is stored.
type Outage struct {
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
	// Downtime is the part of it in which no request completed.
	Downtime time.Duration `json:"downtime,omitempty"`
	Failed   int           `json:"failed,omitempty"`
	// Partial is true if the figures lack the clients of a router, the beginning, or a time that is unproven.
	Partial bool `json:"partial,omitempty"`
	Open    bool `json:"-"`
}

// Outages finds the outages of one group in its counts. The zero value has none.
type Outages struct {
	all, gaps       []Outage
	firstAt, doneAt time.Time
	countedTo       time.Time     // the end of the downtime so far
	mostlyDoneAt    time.Time     // less than half of the recent requests had failed
	doneAge         time.Duration // the LastAge of the count at doneAt
	baseline        baseline
}

// Add records the counts of the second that ends now.
func (o *Outages) Add(c Count, now time.Time) {
	if o.firstAt.IsZero() {
		o.firstAt, c.Partial = now, c.Partial || c.Done == 0
	}
	if c.Partial || c.Unproven {
		if !o.hasGapAfter(now.Add(-outageGap)) {
			o.gaps = append(o.gaps, Outage{From: now})
		}
		o.gaps[len(o.gaps)-1].To = now
	}
	expired := func(past Outage) bool { return now.Sub(past.To) > OutagesKeptFor }
	o.all, o.gaps = slices.DeleteFunc(o.all, expired), slices.DeleteFunc(o.gaps, expired)
	n := len(o.all)
	if n > 0 && now.Sub(o.all[n-1].To) > outageGap {
		o.all[n-1].Open = false
	}
	// Downtime lasts from one response to the next, unless the clients were idle before or after it.
	down := c.Done == 0 && (c.Failed > 0 || c.Waiting > 0)
	if n > 0 && c.Done > 0 && o.all[n-1].Open && o.countedTo.After(o.doneAt) {
		last := &o.all[n-1]
		last.Downtime, last.To, o.countedTo = max(0, last.Downtime+now.Sub(o.countedTo)+o.doneAge-c.FirstAge), now, now
	}
	if unusual := o.baseline.exceeded(c); down || c.Unproven || unusual && c.Failed > 0 && float64(c.Failed) >= FailingShare*float64(c.Done+c.Failed) {
		began := later(now.Add(-max(c.Waiting, time.Second)), o.firstAt) // other requests may have completed before that
		if down && began.Sub(o.doneAt) <= outageGap || o.doneAt.After(began) {
			began = o.doneAt
		}
		if n == 0 || !o.all[n-1].Open && n < maxOutages {
			o.all = append(o.all, Outage{From: later(began, o.countedTo)})
		}
		last := &o.all[len(o.all)-1]
		if down && last.Open { // a second without any count continues it
			began = o.doneAt
		}
		if down {
			last.Downtime, o.countedTo = last.Downtime+now.Sub(later(began, o.countedTo)), now
		}
		last.To, last.Open, last.Failed = now, true, last.Failed+c.Failed
	}
	if n := len(o.all); n > 0 && o.all[n-1].Open && o.hasGapAfter(now.Add(-outageGap)) {
		o.all[n-1].Partial = true
	}
	if c.Done > 0 {
		o.doneAt, o.doneAge = now, c.LastAge
	}
	if o.baseline.recent.share() < 0.5 {
		o.mostlyDoneAt = now
	}
}

// AddEarlier records requests that failed at an unknown time before now, while their router reached no leader.
func (o *Outages) AddEarlier(failed int, now time.Time) {
	if failed == 0 {
		return
	}
	if n := len(o.all); n == 0 || now.Sub(o.all[n-1].To) > outageGap && n < maxOutages {
		o.all = append(o.all, Outage{From: now, To: now})
	}
	last := &o.all[len(o.all)-1]
	last.Failed, last.Partial = last.Failed+failed, true
}

// Present is what the latest counts of a group show. Its zero value is that of a group without a recent outage.
type Present struct {
	Outage // the latest
	// DownSince is since when no request has been served, if clients still fail or wait.
	DownSince time.Time
	// Recovered is true if clients have been served since the outage. Single errors end only after a gap.
	Recovered bool
	// FailedShare is that of the requests of the last few seconds.
	FailedShare float64
	// MostlyFailedFor is how long that has been at least a half.
	MostlyFailedFor time.Duration
}

// Present returns the state as of the last call of Add.
func (o *Outages) Present() (p Present) {
	if len(o.all) == 0 {
		return p
	}
	p.Outage, p.FailedShare = o.all[len(o.all)-1], o.baseline.recent.share()
	p.MostlyFailedFor = max(0, p.To.Sub(later(p.From, o.mostlyDoneAt)))
	if p.Open && o.countedTo.After(o.doneAt) {
		p.DownSince = later(p.From, o.doneAt)
	}
	p.Recovered = o.doneAt.After(p.To) && (p.Downtime > 0 || !p.Open && p.Failed > 0)
	return p
}

// List returns the recent outages, oldest first.
func (o *Outages) List() []Outage { return slices.Clone(o.all) }

// Gaps returns the recent periods in which the counts were incomplete or unproven, oldest first.
func (o *Outages) Gaps() []Outage { return slices.Clone(o.gaps) }

func (o *Outages) hasGapAfter(t time.Time) bool {
	return len(o.gaps) > 0 && !o.gaps[len(o.gaps)-1].To.Before(t)
}

// During returns the sum of the outages that overlap a period. counted is false if there is none, and the routers could have missed one.
func (o *Outages) During(from, to time.Time) (total Outage, counted bool) {
	all := slices.DeleteFunc(o.List(), func(x Outage) bool { return x.To.Before(from) || x.From.After(to) })
	if len(all) > 0 {
		return Sum(all), true
	}
	return Outage{}, o.firstAt.Before(from) && !o.hasGapAfter(from.Add(-outageGap)) && o.doneAt.After(to)
}

// Sum joins outages, of which there must be at least one.
func Sum(all []Outage) Outage {
	total := all[0]
	for _, o := range all[1:] {
		total.To, total.Open = o.To, o.Open
		total.Downtime, total.Failed, total.Partial = total.Downtime+o.Downtime, total.Failed+o.Failed, total.Partial || o.Partial
	}
	return total
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
