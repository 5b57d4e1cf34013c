package traffic

import (
	"fmt"
	"math"
)

// share is a number of bad requests among all.
type share struct{ bad, all float64 }

func shareOf(bad, all uint64) share { return share{float64(bad), float64(max(bad, all))} }

func (s share) rate() float64 { return s.bad / max(s.all, 1) }

func (s share) String() string {
	if s.all == 0 {
		return "no requests"
	}
	return fmt.Sprintf("%.3g %% of %.0f", 100*s.rate(), s.all)
}

// chance returns an upper bound on the probability that s has so many bad requests, if its true rate is at
// most tolerance above that of base. It is Fisher's exact test, whose tail is bounded by a geometric series.
func (s share) chance(base share, tolerance float64) float64 {
	base.bad = min(base.all, base.bad+tolerance*base.all)
	if base.all == 0 || s.rate() <= base.rate() {
		return 1
	}
	exactly := math.Exp(logChoose(s.all, s.bad) + logChoose(base.all, base.bad) - logChoose(s.all+base.all, s.bad+base.bad))
	ratio := (s.all - s.bad) * base.bad / ((s.bad + 1) * (base.all - base.bad + 1))
	return min(1, exactly/(1-ratio))
}

func logChoose(n, k float64) float64 {
	logFactorial := func(x float64) float64 {
		l, _ := math.Lgamma(x + 1)
		return l
	}
	return logFactorial(n) - logFactorial(k) - logFactorial(n-k)
}
