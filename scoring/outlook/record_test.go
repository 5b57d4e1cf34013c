package outlook

import (
	"encoding/json"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/forestall/forestall/internal/series/history"
)

// stairs returns a usage curve that rises by a random step at random times, about once in the given hours.
func stairs(seed uint64, base, everyHours, step float64) shape {
	r, levels := rand.New(rand.NewPCG(seed, 0)), []float64{base}
	return func(h float64) float64 {
		for len(levels) <= int(h*12) {
			level := levels[len(levels)-1]
			if r.Float64() < 1/(12*everyHours) {
				level += step * r.ExpFloat64()
			}
			levels = append(levels, level)
		}
		return levels[int(h*12)]
	}
}

// recorded forecasts s every half hour, and returns the tracker's record.
func recorded(s shape, hours float64, size func(h float64) float64) (r *Record) {
	play(s, 1800, hours, func(tr *Tracker, now int64, v float64) {
		tr.Forecast(now, v, size(hour(now)))
		r = tr.Record
	})
	return r
}

func TestMeasuredAccuracyMatchesTheForecasts(t *testing.T) {
	var a Accuracy
	for seed := range uint64(4) {
		a.Add(recorded(stairs(seed, 20, 1.5, 0.1), 20*24, constant(10*limit)).Accuracy)
	}
	coverage, reached, predicted := float64(a.Covered)/float64(a.Reached), float64(a.Reached)/float64(a.Forecasts), a.Predicted/float64(a.Forecasts)
	if a.Forecasts < 200 || coverage < 0.7 || coverage > 0.92 || math.Abs(reached-predicted) > 0.12 {
		t.Errorf("coverage %.2f; %.2f reached, %.2f predicted, of %d", coverage, reached, predicted, a.Forecasts)
	}
}

func TestForecastsOfGrowthThatStopsCountAsMisses(t *testing.T) {
	a := recorded(func(h float64) float64 { return 20 + (24*math.Floor(h/120)+min(math.Mod(h, 120), 24))/4 }, 20*24, constant(10*limit)).Accuracy
	if missed := a.Forecasts - a.Reached; a.Reached < 4 || missed < 2 || missed > a.Reached {
		t.Errorf("%+v", a)
	}
}

func TestTrialIsDroppedIfTheHistoryHasAGap(t *testing.T) {
	tr := Tracker{History: new(history.Series)}
	observe := func(h float64) {
		now, v := epoch+int64(h*3600), 20+2*h
		tr.History.Add(now, v)
		tr.Forecast(now, v, 10*limit)
	}
	for h := 0.0; h < 4; h += 0.1 {
		observe(h)
	}
	if tr.Record.Trials[1].Confidence == 0 {
		t.Fatalf("no trial of six hours is open: %+v", tr.Record.Trials)
	}
	if observe(60); tr.Record.Accuracy.Forecasts != 0 {
		t.Errorf("got %+v after the gap", tr.Record.Accuracy)
	}
}

func TestAlertOutcomes(t *testing.T) {
	leak := growth(40, 0, 0.5) // reaches 90 % after 100 hours
	for name, c := range map[string]struct {
		shape, size shape
		restart     bool
		want        Accuracy
	}{
		"the limit is reached":  {shape: leak, want: Accuracy{TrueAlerts: 1}},
		"the growth continues":  {shape: func(h float64) float64 { return leak(h * 100 / 480) }, want: Accuracy{OpenAlerts: 1}},
		"the growth stops":      {shape: func(h float64) float64 { return leak(min(h, 100)) }, want: Accuracy{FalseAlerts: 1}},
		"a restart ends it":     {shape: func(h float64) float64 { return leak(h * math.Max(0, math.Copysign(1, 99.9-h))) }, restart: true, want: Accuracy{HiddenAlerts: 1}},
		"the volume was raised": {shape: func(h float64) float64 { return min(99.5, leak(h)) }, size: func(h float64) float64 { return limit * (1 + 9*min(1, math.Floor(h/100))) }, want: Accuracy{TrueAlerts: 1}},
	} {
		var got Accuracy
		play(c.shape, 1800, 480, func(tr *Tracker, now int64, v float64) {
			size := float64(limit)
			if c.size != nil {
				size = c.size(hour(now))
			}
			if c.restart && hour(now) == 100 {
				tr.History.MarkRestart(now)
			}
			if tr.Forecast(now, v, size); tr.Record != nil {
				got = tr.Record.Accuracy
			}
		})
		if got.Forecasts, got.Predicted, got.Reached, got.Covered = 0, 0, 0, 0; got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}

func TestRecordSurvivesEncoding(t *testing.T) {
	r := recorded(growth(40, 0, 0.5), 100, constant(limit))
	data, err := json.Marshal(r)
	var read Record
	if err == nil {
		err = json.Unmarshal(data, &read)
	}
	if err != nil || read != *r || !read.Valid() || read.Alert.Level == 0 || read.Trials[2].Confidence == 0 {
		t.Errorf("%v: read %+v from %s", err, read, data)
	}
}
