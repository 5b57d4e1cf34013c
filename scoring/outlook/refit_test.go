package outlook

import (
	"math"
	"math/rand/v2"
	"testing"

	"github.com/forestall/forestall/internal/series/history"
)

// outcomes draws n trials for each horizon, of a workload whose log odds differ from the model's by shift.
func outcomes(r *rand.Rand, n int, shift float64) (o Outcomes) {
	for i := range o {
		for range n {
			u := r.Float64()
			for k, risk := range trialRisks {
				o[i][k].add(u < 1/(1+math.Exp(-shift-logit(risk))))
			}
		}
	}
	return o
}

func TestRefitTakesOverOnlyAfterItWasBetterOnLaterOutcomes(t *testing.T) {
	const week = epoch / history.Week
	for name, c := range map[string]struct {
		trials         int
		earlier, later float64
		want           string
	}{
		"the workload differs":    {60, -1.2, -1.2, "refitted"},
		"the model fits":          {60, 0, 0, "shadow"},
		"the difference has gone": {60, -1.2, 0, "shadow"},
		"too few trials":          {4, -2, -2, "shipped"},
	} {
		for seed := range uint64(20) {
			r := rand.New(rand.NewPCG(seed, 0))
			e := Experience{Week: week, Earlier: outcomes(r, c.trials, c.earlier), Previous: outcomes(r, c.trials, c.later)}
			got := Refit(e, epoch)
			if got.Status() != c.want {
				t.Errorf("%s, seed %d: %s, want %s: %+v", name, seed, got.Status(), c.want, got)
			}
			if risk := got.Adjustment.apply(0.5, 20_000); got.Better && math.Abs(logit(risk)-c.earlier) > 0.6 {
				t.Errorf("%s, seed %d: a risk of 0.5 becomes %.2f", name, seed, risk)
			}
			if Refit(e, epoch+2*history.Week).Better {
				t.Errorf("%s, seed %d: it stays in use without new outcomes", name, seed)
			}
		}
	}
}

// This workload grows steadily for three hours, and then always stops for 14. The shipped model expects such
// growth to go on.
func TestRefitImprovesForecastsOfAnUnusualWorkload(t *testing.T) {
	workload := func(seed uint64) shape {
		r := rand.New(rand.NewPCG(seed, 0))
		phase := 24 * r.Float64()
		return func(h float64) float64 {
			n, part := math.Modf((h + phase) / 17)
			return 20 + 2*(n+min(1, part*17/3))
		}
	}
	replay := func(seed uint64, a Adjustment, hours float64) (r Results) {
		play(workload(seed), 1200, hours, func(tr *Tracker, now int64, v float64) {
			tr.Adjustment = a
			if tr.Forecast(now, v, 10*limit); tr.Record != nil {
				r = tr.Record.Results
			}
		})
		return r
	}
	const days = 18
	var fleet Results
	for seed := range uint64(8) {
		r := replay(seed, Adjustment{}, days*24)
		fleet.Add(&r)
	}
	refitted := Refit(fleet.Experience, epoch+days*history.Day)
	if !refitted.Better {
		t.Fatalf("%+v", refitted)
	}
	var miss [2]float64
	for i, a := range []Adjustment{{}, refitted.Adjustment} {
		got := replay(9, a, days*24).Accuracy
		miss[i] = math.Abs(got.Predicted-float64(got.Reached)) / float64(got.Forecasts)
	}
	if miss[1] >= miss[0] {
		t.Errorf("on another instance, the confidence was off by %.2f before the refit, and by %.2f after it", miss[0], miss[1])
	}
}

func TestExperienceOfDifferentWeeksAddsUp(t *testing.T) {
	one := outcomes(rand.New(rand.NewPCG(1, 0)), 1, 0)
	var sum Experience
	for _, week := range []int64{3000, 3002, 3001, 100} {
		sum.Add(Experience{Week: week, Current: one})
	}
	if want := (Experience{Week: 3002, Current: one, Previous: one, Earlier: one}); sum != want {
		t.Errorf("got %+v, want %+v", sum, want)
	}
}
