package outlook

import (
	"math"
	"math/rand/v2"
	"testing"
)

// visitors returns usage that is proportional to the load: lower at night, lower all weekend, and a
// little different each day. peak is the usual height on a weekday.
func visitors(seed uint64, peak shape) shape {
	return func(h float64) float64 {
		day := uint64(h / 24)
		size := 1 + 0.025*rand.New(rand.NewPCG(seed, day)).NormFloat64()
		if day%7 >= 5 {
			size *= 0.6
		}
		return peak(h) * size * (0.63 - 0.37*math.Cos(2*math.Pi*(h-2)/24))
	}
}

func TestMorningsAfterALastingRiseInLoadRaiseNoAlert(t *testing.T) {
	t.Parallel()
	for seed := range uint64(3) {
		s := visitors(seed, func(h float64) float64 { return 22 + 44*max(0, min(1, 6*(h-202))) })
		if all, _ := alerts(s, 17*24); len(all) > 0 {
			t.Errorf("seed %d: alerts in hours %.1f", seed, all)
		}
	}
}

func TestAlertAboutGrowingWeekdayPeaksLastsUntilTheLimit(t *testing.T) {
	t.Parallel()
	for seed := range uint64(3) {
		all, end := alerts(visitors(seed, growth(52, 0, 1.4/24)), 1000)
		if n := len(all); n == 0 || n > 2 || all[0][0] < end-15*24 || all[n-1][0] > end-48 || all[n-1][1] < end-0.1 {
			t.Errorf("seed %d: full at hour %.1f, alerts in hours %.1f", seed, end, all)
		}
	}
}

func TestExponentialGrowthIsNotDatedLate(t *testing.T) {
	for _, doubling := range []float64{3, 18, 100} {
		const onset = 200
		failure := onset + doubling*math.Log2(10)
		var made, held int
		play(func(h float64) float64 { return 10 * math.Exp2(max(0, h-onset)/doubling) }, 300, failure-doubling/4, func(tr *Tracker, now int64, v float64) {
			if hour(now) < failure-1.5*doubling {
				return
			}
			f, _ := tr.Forecast(now, v, limit)
			if made++; f.Confidence >= Likely && hour(f.Earliest) <= failure && failure <= hour(f.Latest) {
				held++
			}
		})
		if 2*held < made {
			t.Errorf("doubling in %g hours: %d of %d intervals held the failure", doubling, held, made)
		}
	}
}
