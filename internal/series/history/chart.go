package history

// chartSteps lists the interval sizes of a chart, for at most chartLength intervals.
var chartSteps = [...]int64{Minute, 3 * Minute, 10 * Minute, 30 * Minute, Hour, 2 * Hour, 4 * Hour, 8 * Hour, Day}

const chartLength = 96

// Chart returns up to 96 consecutive intervals that end at now, and cover the given span or as much
// of it as the history has.
func (s *Series) Chart(now, span int64) (start, step int64, intervals []Range) {
	span = max(0, min(span, now-s.Start()))
	for _, step = range chartSteps {
		if span/step < chartLength {
			break
		}
	}
	n := min(span/step+1, chartLength)
	intervals, end := s.Blocks(now, step, int(n))
	return end - n*step, step, intervals
}
