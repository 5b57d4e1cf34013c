package outlook

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/forestall/forestall/internal/series/history"
)

const (
	epoch = 1767571200 // a Monday at midnight
	limit = 100
)

// shape is a usage curve: it returns the percentage used after the given number of hours.
type shape func(hours float64) float64

func growth(base, from, perHour float64) shape {
	return func(h float64) float64 { return base + perHour*max(0, h-from) }
}

func (s shape) plus(other shape) shape { return func(h float64) float64 { return s(h) + other(h) } }

// job writes a file of the given size in eight minutes from 02:00, and deletes it an hour later.
func job(everyHours float64, size shape) shape {
	return func(h float64) float64 {
		if since := math.Mod(h, everyHours) - 2; since > 0 && since < 1.1 {
			return size(h) * min(1, since*60/8)
		}
		return 0
	}
}

func constant(v float64) shape { return func(float64) float64 { return v } }

func daily(amplitude float64) shape {
	return func(h float64) float64 { return amplitude * math.Sin(2*math.Pi*h/24) }
}

func rotation(everyHours, size float64) shape {
	return func(h float64) float64 { return size * math.Mod(h, everyHours) / everyHours }
}

// play feeds s with some noise to a Tracker, until it reaches the limit or the hours are over. It
// returns the hour at which it ended.
func play(s shape, step int64, hours float64, visit func(t *Tracker, now int64, value float64)) float64 {
	t, r := &Tracker{History: new(history.Series)}, rand.New(rand.NewPCG(1, 0))
	for at := int64(0); ; at += step {
		h := float64(at) / 3600
		v := s(h) + 0.02*r.NormFloat64()
		if v >= limit || h >= hours {
			return h
		}
		t.History.Add(epoch+at, v)
		visit(t, epoch+at, v)
	}
}

func hour(at int64) float64 { return float64(at-epoch) / 3600 }

func TestSlowFailureIsForecastAtAnySamplingInterval(t *testing.T) {
	for name, c := range map[string]struct {
		shape shape
		lead  float64 // hours ahead at which the forecast is checked
	}{
		"six hours":              {growth(60, 12, 40.0/6), 3},
		"three days":             {growth(60, 12, 40.0/72), 30},
		"three weeks":            {growth(60, 12, 40.0/504), 120},
		"0.4 % a day":            {growth(92, 12, 0.4/24), 120},
		"daily rotation":         {growth(60, 12, 30.0/400).plus(rotation(24, 10)), 60},
		"leak with daily cycle":  {growth(50, 100, 1).plus(daily(8)), 10},
		"collected heap":         {func(h float64) float64 { live := 30 + h*0.7; return live + max(0, 95-live)*math.Mod(h*7, 1) }, 24},
		"dump on a growing base": {growth(54, 0, 0.05).plus(job(24, constant(31))), 48},
		"growing dump":           {constant(54).plus(job(24, growth(20, 0, 0.09))), 48},
		"weekly backup":          {growth(40, 0, 0.035).plus(job(168, constant(30))), 100},
		"less room for the dump": {job(24, constant(31)).plus(func(h float64) float64 { return 54 + 18*min(1, max(0, h-130)) }), 8},
	} {
		failure := play(c.shape, 60, 2000, func(*Tracker, int64, float64) {})
		for _, step := range []int64{10, 300} {
			t.Run(fmt.Sprintf("%s at %d s", name, step), func(t *testing.T) {
				play(c.shape, step, failure-c.lead, func(tr *Tracker, now int64, v float64) {
					if hour(now+step) < failure-c.lead {
						return
					}
					f, _ := tr.Forecast(now, v, limit)
					// A peak that only just exceeds the limit may be dated one period late.
					tolerance := max(c.lead/3, float64(f.Period)/3600+1)
					if f.Confidence < Likely || math.Abs(hour(f.Expected)-failure) > tolerance || hour(f.Earliest-step) > failure {
						t.Errorf("fails at hour %.1f; forecast %.1f (%.1f to %.1f), confidence %.2f", failure, hour(f.Expected), hour(f.Earliest), hour(f.Latest), f.Confidence)
					}
				})
			})
		}
	}
}

func TestHealthySeriesHasNoLikelyFailureWithinAWeek(t *testing.T) {
	for name, s := range map[string]shape{
		"flat and nearly full": constant(97),
		"nightly dump":         constant(54).plus(job(24, constant(40))),
		"daily cycle":          constant(65).plus(daily(25)),
		"daily rotation":       constant(60).plus(rotation(24, 30)),
		"erratic with a peak": func(h float64) float64 {
			if since := math.Mod(h, 24) - 2; since > 0 && since < 1 {
				return 95
			}
			return 20 + 10*math.Sin(math.Pow(math.Floor(h/3), 2))
		},
		"single step":   func(h float64) float64 { return 40 + 50*min(1, max(0, h-100)*6) },
		"cache warm-up": func(h float64) float64 { return 10 - 75*math.Expm1(-max(0, h-80)/10) },
	} {
		t.Run(name, func(t *testing.T) {
			likely := 0.0
			play(s, 300, 400, func(tr *Tracker, now int64, v float64) {
				if f, _ := tr.Forecast(now, v, limit); f.Confidence >= Likely && f.Expected < now+history.Week && hour(now) > 72 {
					likely += 1.0 / 12
					t.Logf("hour %.1f: expected at %.1f, confidence %.2f, lasted %.1f h", hour(now), hour(f.Expected), f.Confidence, float64(f.Lasted)/3600)
				}
			})
			if likely > 0.25 { // the first hours of a warm-up look like a leak
				t.Errorf("a failure was likely for %.1f hours", likely)
			}
		})
	}
}

func TestForecastEndsWhenTheProblemIsFixed(t *testing.T) {
	const fixed = 480.0 // at 98 %
	leak := growth(60, 0, 38/fixed)
	for name, c := range map[string]struct {
		after  shape
		limit  float64
		within float64 // hours
	}{
		"clean-up":      {leak.plus(constant(-30)), limit, 0},
		"larger volume": {leak, 2 * limit, 0},
		"growth stops":  {constant(leak(fixed)), limit, 5},
	} {
		t.Run(name, func(t *testing.T) {
			s := func(h float64) float64 {
				if h < fixed {
					return leak(h)
				}
				return c.after(h)
			}
			play(s, 120, fixed+20, func(tr *Tracker, now int64, v float64) {
				h, size := hour(now), c.limit
				if h < fixed-1 {
					return
				} else if h < fixed {
					size = limit
				}
				f, _ := tr.Forecast(now, v, size)
				if soon := f.Confidence >= Likely && f.Earliest < now+2*history.Day; h < fixed && !soon || h >= fixed+c.within && soon {
					t.Fatalf("hour %.1f: earliest failure at %.1f, confidence %.2f, lasted %.1f h", h, hour(f.Earliest), f.Confidence, float64(f.Lasted)/3600)
				}
			})
		})
	}
}

func TestEarlierHarmlessPeaksLowerForecastConfidence(t *testing.T) {
	dump := constant(54).plus(job(24, constant(31)))
	for name, c := range map[string]struct {
		shape    shape
		hours    float64
		restarts bool
		want     float64
	}{
		"first night":             {dump, 2.12, false, 0},
		"second night":            {dump, 26.12, false, 0.4},
		"third night":             {dump, 50.12, false, 0.9},
		"ended by restarts":       {dump, 50.12, true, 0},
		"at another time of day":  {dump.plus(growth(0, 86, 200)), 86.12, false, 0},
		"no longer fits":          {dump.plus(func(h float64) float64 { return 18 * min(1, max(0, h-60)) }), 74.06, false, 0},
		"far above earlier peaks": {constant(54).plus(job(24, growth(31, 60, 2))), 74.1, false, 0},
		"leak with small drops":   {growth(20, 0, 30).plus(rotation(0.2, 8)), 1.98, false, 0},
	} {
		t.Run(name, func(t *testing.T) {
			var got float64
			play(c.shape, 20, c.hours, func(tr *Tracker, now int64, v float64) {
				if c.restarts && (now-epoch)%history.Day == 3*history.Hour+6*history.Minute {
					tr.History.MarkRestart(now)
				}
				if hour(now+20) >= c.hours {
					got = tr.Doubt(now, v, limit)
				}
			})
			if math.Abs(got-c.want) > 0.05 {
				t.Errorf("doubt %.2f, want %.2f", got, c.want)
			}
		})
	}
}

func TestLeakIsForecastOnlyAfterRegularDeploysStop(t *testing.T) {
	const lastDeploy = 240
	leak := func(h float64) float64 { return 30 + 0.8*(h-min(lastDeploy, 48*math.Floor(h/48))) }
	var first float64
	end := play(leak, 300, 400, func(tr *Tracker, now int64, v float64) {
		h := hour(now)
		if h <= lastDeploy && math.Mod(h, 48) == 0 {
			tr.History.MarkRestart(now)
		}
		if f, _ := tr.Forecast(now, v, limit); f.Confidence >= Likely && h > 144 && first == 0 {
			first = h
		}
	})
	if first < lastDeploy+47 || first > end-30 {
		t.Errorf("a failure at hour %.0f was first likely at hour %.0f", end, first)
	}
}

func TestHigherUsageIsReportedAsFullSooner(t *testing.T) {
	for level, want := range map[float64]float64{94: 0, 96: 16, 99.9: 2} {
		var minutes float64
		play(func(h float64) float64 { return 60 + (level-60)*min(1, math.Floor(h)) }, 60, 2, func(tr *Tracker, now int64, v float64) {
			if minutes == 0 && tr.Full(now, v, limit) {
				minutes = 60 * (hour(now) - 1)
			}
		})
		if math.Abs(minutes-want) > 1.01 {
			t.Errorf("at %.1f %%: full after %.0f minutes, want %.0f", level, minutes, want)
		}
	}
}

func TestForecastReportsDailyOrWeeklyPeriodOfPeak(t *testing.T) {
	for period, every := range map[int64]float64{history.Day: 24, history.Week: 168} {
		named := map[int64]int{}
		play(growth(50, 0, 0.02).plus(job(every, constant(30))), 600, 700, func(tr *Tracker, now int64, v float64) {
			if hour(now) > 600 {
				f, _ := tr.Forecast(now, v, limit)
				named[f.Period]++
			}
		})
		if len(named) != 1 || named[period] == 0 {
			t.Errorf("a job every %.0f hours got these periods: %v", every, named)
		}
	}
}

func TestRiskOfADiskThatGrowsInStepsFollowsItsFreeSpace(t *testing.T) {
	// Five steps of 1 to 6 % in ten days are no significant trend.
	s := shape(func(h float64) (v float64) {
		for at, size := range map[float64]float64{30: 6, 41: 1, 118: 4, 170: 2, 216: 5} {
			v += size * max(0, min(1, 2*(h-at)))
		}
		return 60 + v
	})
	play(s, 300, 240, func(tr *Tracker, now int64, v float64) {
		if hour(now+300) < 240 {
			return
		}
		for free, want := range map[float64][2]float64{1: {0.4, 1}, 40: {0, 0.1}} {
			tr.Invalidate()
			if f, _ := tr.Forecast(now, v, v+free); f.Risks[1] < want[0] || f.Risks[1] > want[1] || f.Risks[0] > f.Risks[1] || f.Risks[1] > f.Risks[2] {
				t.Errorf("with %g free, the risks are %.2f", free, f.Risks)
			}
		}
	})
}

func TestEveryClimbOfACrashLoopIsForecast(t *testing.T) {
	const lifetime = 1.1 // the last sample before each crash is at 98.9 %
	play(constant(30).plus(rotation(lifetime, 70)), 60, 12, func(tr *Tracker, now int64, v float64) {
		f, _ := tr.Forecast(now, v, limit)
		if doubt := tr.Doubt(now, v, limit); v > 95 && (f.Confidence < 0.8 || f.Expected > now+15*history.Minute || doubt > 0) {
			t.Errorf("hour %.1f at %.0f %%: confidence %.2f, %d s left, doubt %.2f", hour(now), v, f.Confidence, f.Expected-now, doubt)
		}
	})
}

func BenchmarkForecast(b *testing.B) {
	var tr *Tracker
	var now int64
	var value float64
	play(growth(40, 0, 0.02).plus(daily(5)), 60, 92*24, func(t *Tracker, at int64, v float64) { tr, now, value = t, at, v })
	for name, size := range map[string]float64{"far from the limit": 10 * limit, "with dates": limit} {
		b.Run(name, func(b *testing.B) {
			for b.Loop() {
				tr.Invalidate()
				tr.Forecast(now, value, size)
			}
		})
	}
}

func TestOnlyGrowthToTheLimitHasADateThere(t *testing.T) {
	for name, c := range map[string]struct {
		shape  shape
		likely bool
	}{
		"a burst fills a pool":  {func(h float64) float64 { return 20 + 80*math.Floor(h/48) }, false},
		"a cache is kept full":  {constant(limit), false},
		"a leak has used it up": {growth(52, 0, 1), true},
	} {
		tr, now := Tracker{History: new(history.Series)}, epoch+48*history.Hour
		for at := int64(epoch); at <= now; at += history.Minute {
			tr.History.Add(at, c.shape(hour(at)))
		}
		if f, _ := tr.Forecast(now, limit, limit); f.Confidence >= Likely != c.likely || f.Expected > now+15*history.Minute || f.Risks[0] != 1 {
			t.Errorf("%s: %+v", name, f)
		}
	}
}
