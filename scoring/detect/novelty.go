package detect

import "math"

const (
	// stretch is how many values make a form.
	stretch = 32
	// alike is how far forms may lie apart to be kept as one, as a share of all that the
	// metric ever moved.
	alike = 0.1
	// keptForms are enough for weeks of most metrics. Once there are so many, the nearest
	// one follows what is new.
	keptForms = 500
	// furthestForm bounds what a form can say.
	furthestForm = 10
)

// forms tells how unlike any before the course of a lone metric is. It keeps the forms of
// all stretches, those that are alike as one (the leader algorithm, Hartigan 1975, chapter
// 3): what comes again says nothing, however unlike the usual it is. 10 KiB.
type forms struct {
	newest    [stretch]float64
	n         int     // of values
	low, high float64 // of all values, the older the less
	known     []form
}

// form is what a stretch looks like: its mean, highest and lowest value, its mean step,
// and how far its newest value lies from the mean.
type form [5]float32

// observe takes a value, and returns how far the form that it ends lies from the nearest
// one known, as a share of all that the metric ever moved, or of least.
func (f *forms) observe(v, least float64) float64 {
	if f.n == 0 {
		f.low, f.high = v, v
	}
	f.low, f.high = math.Min(f.low+(v-f.low)/memory, v), math.Max(f.high+(v-f.high)/memory, v)
	f.newest[f.n%stretch] = v
	if f.n++; f.n <= stretch {
		return 0
	}
	x := f.form()
	best, at := float32(math.Inf(1)), -1
	for i := range f.known {
		if d := x.apart(&f.known[i], best); d < best {
			best, at = d, i
		}
	}
	moved := math.Max(f.high-f.low, 0.01*math.Max(math.Abs(f.low), math.Abs(f.high))) // a constant has no range
	far := math.Min(float64(best)/math.Max(moved, math.Max(least, 1e-12)), furthestForm)
	switch {
	case at < 0:
		f.known = append(f.known, x)
		return 0
	case far > alike && len(f.known) < keptForms:
		f.known = append(f.known, x)
	default:
		for k := range x {
			f.known[at][k] += 0.1 * (x[k] - f.known[at][k])
		}
	}
	return far
}

// apart is how far x and y differ in all; once that is as much as enough, it may say less.
func (x *form) apart(y *form, enough float32) (d float32) {
	for k := range x {
		if d += max(x[k]-y[k], y[k]-x[k]); d >= enough {
			break
		}
	}
	return d
}

func (f *forms) form() form {
	mean, highest, lowest, step := 0.0, math.Inf(-1), math.Inf(1), 0.0
	last := f.newest[f.n%stretch]
	for i := range stretch {
		v := f.newest[(f.n+i)%stretch]
		mean += v / stretch
		highest, lowest = math.Max(highest, v), math.Min(lowest, v)
		step += math.Abs(v-last) / stretch
		last = v
	}
	return form{float32(mean), float32(highest), float32(lowest), float32(step), float32(last - mean)}
}
