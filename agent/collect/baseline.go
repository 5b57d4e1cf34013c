//go:build linux

package collect

// slowBaseline is a slow-moving baseline: the mean of all values at first, then a moving
// average over about two hours.
type slowBaseline struct{ mean, n float64 }

// observe adds one second's value and returns the baseline.
func (u *slowBaseline) observe(v float64) float64 {
	u.n = min(u.n+1, 2*3600)
	u.mean += (v - u.mean) / u.n
	return u.mean
}
