package forestall

import (
	"math/bits"
	"time"
)

// LatencyCounts is a histogram of the times until a response began. Entry i counts those below
// LatencyBound(i) that no earlier entry counts. The last one has no upper bound.
type LatencyCounts [17]uint64

// LatencyBound returns the upper bound of an entry of LatencyCounts. The bounds double from 1 ms.
func LatencyBound(i int) time.Duration { return time.Millisecond << i }

// Add counts one response.
func (c *LatencyCounts) Add(took time.Duration) {
	c[min(len(c)-1, bits.Len64(uint64(max(0, took.Milliseconds()))))]++
}

// Quantile estimates the time within which the share q of the responses began. It is 0 without any.
func (c *LatencyCounts) Quantile(q float64) time.Duration {
	var rank float64
	for _, n := range c {
		rank += q * float64(n)
	}
	var from time.Duration
	for i, n := range c {
		if n > 0 && rank <= float64(n) {
			return from + time.Duration(rank/float64(n)*float64(LatencyBound(i)-from))
		}
		rank, from = rank-float64(n), LatencyBound(i)
	}
	return 0
}
