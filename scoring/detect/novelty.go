package detect

import "math"

const (
	// windowLength is the number of values that a windowShape summarizes.
	windowLength = 32
	// mergeDistance is the distance up to which shapes are merged, as a share of the metric's
	// range.
	mergeDistance = 0.1
	// maxShapes is enough for weeks of most metrics. At this limit, a new shape moves the
	// nearest stored one instead.
	maxShapes = 500
	// maxShapeDistance caps the reported distance.
	maxShapeDistance = 10
)

// shapeNovelty measures how much the recent window of a univariate series differs from all
// earlier ones. It stores the shapes of all windows and merges similar ones (the leader
// algorithm; Hartigan 1975, chapter 3). A recurring shape is therefore not novel, however far
// it is from the baseline. It uses 10 KiB.
type shapeNovelty struct {
	newest    [windowLength]float64
	n         int     // number of values
	low, high float64 // range of the values; old extremes decay
	known     []windowShape
}

// windowShape summarizes a window: its mean, highest and lowest value, its mean step, and the
// difference between its newest value and the mean.
type windowShape [5]float32

// observe adds a value, and returns the distance from the window that it ends to the nearest
// stored shape. The distance is relative to the metric's range, or to least if that is larger.
func (f *shapeNovelty) observe(v, least float64) float64 {
	if f.n == 0 {
		f.low, f.high = v, v
	}
	f.low, f.high = math.Min(f.low+(v-f.low)/memory, v), math.Max(f.high+(v-f.high)/memory, v)
	f.newest[f.n%windowLength] = v
	if f.n++; f.n <= windowLength {
		return 0
	}
	x := f.currentShape()
	best, at := float32(math.Inf(1)), -1
	for i := range f.known {
		if d := x.distanceTo(&f.known[i], best); d < best {
			best, at = d, i
		}
	}
	moved := math.Max(f.high-f.low, 0.01*math.Max(math.Abs(f.low), math.Abs(f.high))) // a constant has no range
	far := math.Min(float64(best)/math.Max(moved, math.Max(least, 1e-12)), maxShapeDistance)
	switch {
	case at < 0:
		f.known = append(f.known, x)
		return 0
	case far > mergeDistance && len(f.known) < maxShapes:
		f.known = append(f.known, x)
	default:
		for k := range x {
			f.known[at][k] += 0.1 * (x[k] - f.known[at][k])
		}
	}
	return far
}

// distanceTo returns the L1 distance between x and y. It stops summing once the distance
// reaches enough.
func (x *windowShape) distanceTo(y *windowShape, enough float32) (d float32) {
	for k := range x {
		if d += max(x[k]-y[k], y[k]-x[k]); d >= enough {
			break
		}
	}
	return d
}

func (f *shapeNovelty) currentShape() windowShape {
	mean, highest, lowest, step := 0.0, math.Inf(-1), math.Inf(1), 0.0
	last := f.newest[f.n%windowLength]
	for i := range windowLength {
		v := f.newest[(f.n+i)%windowLength]
		mean += v / windowLength
		highest, lowest = math.Max(highest, v), math.Min(lowest, v)
		step += math.Abs(v-last) / windowLength
		last = v
	}
	return windowShape{float32(mean), float32(highest), float32(lowest), float32(step), float32(last - mean)}
}
