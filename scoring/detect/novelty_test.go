package detect

import (
	"math"
	"testing"
)

// TestRecurringShapeIsNotAnomalous interrupts a daily wave with two identical anomalous days.
func TestRecurringShapeIsNotAnomalous(t *testing.T) {
	const day = 288
	wave := func(i int) float64 { return 50 - 40*math.Sin(2*math.Pi*float64(i)/day) }
	for _, unit := range []float64{1e-3, 1, 1e9} {
		v, row := NewVector(1), 0
		live := func(value func(i int) float64) (highest float32) {
			for i := range day {
				highest = max(highest, v.Observe(int64(row)*300, []float64{unit * value(i)})[Novelty])
				row++
			}
			return highest
		}
		for range 7 {
			live(wave)
		}
		usual := live(wave)
		flat := func(i int) float64 { // a period without traffic, within the normal range
			if i > 100 && i < 180 {
				return 50
			}
			return wave(i)
		}
		first, again := live(flat), live(flat)
		if first < usual+1.5 || again > usual+0.5 {
			t.Errorf("unit %g: an afternoon without traffic is %.1f, the next one %.1f, and a usual day %.1f", unit, first, again, usual)
		}
	}
}

func TestTinyChangeInConstantMetricIsNotAnomalous(t *testing.T) {
	var f shapeNovelty
	for range 200_000 { // long enough for the range to decay
		f.observe(100, 0)
	}
	if far := f.observe(100.001, 0); far > 0.01 {
		t.Errorf("a hundred-thousandth is %.3f of the range", far)
	}
	if far := f.observe(200, 0); far < 0.5 || far > maxShapeDistance {
		t.Errorf("twice as much is %.3f of it", far)
	}
}

func TestCounterAndItsRateGetSameNoveltyScore(t *testing.T) {
	const day = 288
	gauge, counter, sum := NewVector(1), NewVector(1), 1e9
	var novel, counted float32
	for row := range 9 * day {
		v := 50 - 40*math.Sin(2*math.Pi*float64(row)/day)
		odd := row > 8*day+100 && row < 8*day+180
		if odd {
			v = 50
		}
		sum += v
		a, b := gauge.Observe(int64(row)*300, []float64{v})[Novelty], counter.Observe(int64(row)*300, []float64{sum})[Novelty]
		if odd {
			novel, counted = max(novel, a), max(counted, b)
		}
	}
	if math.Abs(float64(novel-counted)) > 0.2 {
		t.Errorf("an afternoon without traffic is %.1f, counted %.1f", novel, counted)
	}
}

func TestTinyChangeInNearZeroRatioMetricIsNotAnomalous(t *testing.T) {
	v := NewVector(1)
	for row := range 2000 {
		v.Observe(int64(row)*60, []float64{0})
	}
	if far := v.Observe(2000*60, []float64{1e-6})[Novelty]; far > 0.5 {
		t.Errorf("a millionth of a processor is %.1f", far)
	}
	if far := v.Observe(2001*60, []float64{0.5})[Novelty]; far < 5 {
		t.Errorf("half a processor is %.1f", far)
	}
	if far := v.Observe(2002*60, []float64{math.NaN()})[Novelty]; far != 0 {
		t.Errorf("what is missing is %.1f", far)
	}
}
