package collect

// usual is a slow-moving baseline: the mean of all values at first, then a moving
// average over about two hours.
type usual struct{ mean, n float64 }

// seen adds one second's value and returns the baseline.
func (u *usual) seen(v float64) float64 {
	u.n = min(u.n+1, 2*3600)
	u.mean += (v - u.mean) / u.n
	return u.mean
}
