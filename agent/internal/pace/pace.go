// Package pace aligns an agent's periodic work, so that it runs in one burst per interval. Waking
// an idle process costs more CPU time than most of that work does.
package pace

import (
	"cmp"
	"time"
)

// Timer fires at whole multiples of an interval after an origin.
type Timer struct {
	C <-chan time.Time

	timer  *time.Timer
	origin time.Time
	every  time.Duration
}

// New returns a running Timer. If origin is zero, it counts from now.
func New(origin time.Time, every time.Duration) *Timer {
	t := &Timer{origin: cmp.Or(origin, time.Now()), every: every}
	t.timer = time.NewTimer(t.untilNext())
	t.C = t.timer.C
	return t
}

func (t *Timer) untilNext() time.Duration {
	return t.every - (time.Since(t.origin)%t.every+t.every)%t.every
}

// Rearm must be called after each value from C. As with a time.Ticker, work that then outlasts the
// interval is repeated immediately.
func (t *Timer) Rearm() { t.timer.Reset(t.untilNext()) }

// Stop releases the timer.
func (t *Timer) Stop() { t.timer.Stop() }
