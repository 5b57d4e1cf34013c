package detect

import "math"

const (
	hours = 24
	// fastWindow is the time constant of the fast average, in samples.
	fastWindow = 10
	// minShareDeviation is the least typical deviation of a ratio, which is any metric that has
	// stayed within [0, 1]. A millionth of a CPU is not an anomaly.
	minShareDeviation = 0.003
)

// metric is a Vector's state for one metric. It takes half a KiB.
type metric struct {
	n            int32
	rises        uint8 // increases among the first 32 samples
	fell         bool
	counter      bool
	raw, value   float64 // the newest sample; for a counter, value is the increase
	fast, slow   float64 // averages over about fastWindow and memory samples
	fastDev      float64 // typical distance of a value from each
	slowDev      float64
	dayDev       float64
	day          [hours]float32 // average by hour of the day, UTC
	seen         [hours]uint8
	onset, apart tail
	drift        float64 // moving average of the signed distances from the baseline
	spike        spike
}

// anomalyScores holds the results for one sample of a metric. onset is its anomaly score
// against recent values, and level against the baseline for the time of day (see
// tail.anomalyScore). usual is that baseline, distance the signed number of typical deviations
// from it, and spike the spike detector's result.
type anomalyScores struct{ onset, level, usual, distance, spike float64 }

// observe adds a finite value at t Unix seconds.
func (m *metric) observe(t int64, raw float64) anomalyScores {
	v := m.increase(raw)
	m.n++
	if m.n == 1 {
		m.fast, m.slow = v, v
	}
	hour := float64((t%86400+86400)%86400) / 3600 // before 1970 too
	h := int(hour)
	next, part := (h+1)%hours, hour-float64(h)
	usual, dev := m.slow, m.slowDev
	day, known := 0.0, m.seen[h] >= 3 && m.seen[next] >= 3
	if known {
		day = float64(m.day[h])*(1-part) + float64(m.day[next])*part
		if m.dayDev < 0.95*m.slowDev { // the hourly baseline predicts better than the overall average
			usual, dev = day, m.dayDev
		}
	}
	jump := m.spike.observe(v, m.n)
	if m.counter { // counters increase in bursts
		jump = 0
	}
	least := 1e-9 + 1e-4*math.Abs(m.slow) // a constant has no typical distance
	if m.spike.isRatio() {
		least = math.Max(least, minShareDeviation)
	}
	fast, apart := math.Abs(v-m.fast)/math.Max(m.fastDev, least), (v-usual)/math.Max(dev, least)
	onset, level := binPosition(fast), binPosition(math.Abs(apart))
	s := anomalyScores{onset: m.onset.anomalyScore(onset), level: m.apart.anomalyScore(level), usual: usual, distance: apart, spike: jump}
	m.drift += 0.3 * (math.Max(-30, math.Min(30, apart)) - m.drift)
	m.onset.learn(onset, memory)
	m.apart.learn(level, memory)
	m.learn(v, h, day, known)
	return s
}

// increase detects a monotonic counter and converts it to increases, bridging resets. It
// returns other values unchanged.
func (m *metric) increase(raw float64) float64 {
	switch {
	case m.n == 0 || m.n > 32:
	case raw > m.raw:
		m.rises++
	case raw < m.raw:
		m.fell = true
	}
	if m.n == 32 && !m.counter && !m.fell && m.rises >= 16 {
		*m = metric{counter: true, raw: m.raw}
	}
	v := raw
	if m.counter {
		if v = raw - m.raw; v < 0 {
			v = m.value
		}
	}
	m.raw, m.value = raw, v
	return v
}

// learn updates the averages. Residuals are clipped to four typical deviations.
func (m *metric) learn(v float64, hour int, day float64, known bool) {
	bound := func(r, dev float64) float64 {
		if m.n < 8 || dev == 0 {
			return r
		}
		return math.Max(-4*dev, math.Min(4*dev, r))
	}
	n := float64(m.n)
	long := math.Max(1/n, 1.0/memory)
	r := v - m.fast
	m.fast += math.Max(1/n, 1.0/fastWindow) * r
	m.fastDev += math.Max(1/n, 0.01) * (math.Abs(bound(r, m.fastDev)) - m.fastDev)
	r = bound(v-m.slow, m.slowDev)
	m.slow += long * r
	m.slowDev += long * (math.Abs(r) - m.slowDev)
	if m.seen[hour] == 0 {
		m.day[hour] = float32(v)
	}
	m.seen[hour] = min(m.seen[hour], math.MaxUint8-1) + 1
	m.day[hour] += float32(math.Max(1/float64(m.seen[hour]), 0.03) * bound(v-float64(m.day[hour]), math.Max(m.dayDev, m.slowDev)))
	if !known {
		m.dayDev = m.slowDev
		return
	}
	m.dayDev += long * (math.Abs(bound(v-day, m.dayDev)) - m.dayDev)
}
