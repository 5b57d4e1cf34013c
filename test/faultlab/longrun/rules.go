package longrun

// A rule is a reimplementation of a common alert. It takes one value a minute.
type rule interface {
	firing(values []float64) bool
}

// mixin is the warning NodeFilesystemSpaceFillingUp of the node-exporter mixin: more than 60 % is
// used, and a line through the last 6 hours reaches the limit within 24 hours, both for an hour.
type mixin struct{ pending int }

const mixinLookAhead = 24

func (m *mixin) firing(values []float64) bool {
	window := values[max(0, len(values)-360):]
	m.pending++
	if n := float64(len(window)); n < 2 || window[len(window)-1] <= 60 {
		m.pending = 0
	} else {
		var sum, moment float64
		for i, v := range window {
			sum, moment = sum+v, moment+v*(float64(i)-(n-1)/2)
		}
		if slope := moment / (n * (n*n - 1) / 12); sum/n+slope*((n-1)/2+mixinLookAhead*60) <= 100 {
			m.pending = 0
		}
	}
	return m.pending > 60
}

// netdata is Netdata's warning out_of_disk_space_time: at the rate of the last hour, less than
// 8 hours are left. It ends after 15 minutes with more than 48.
type netdata struct{ holds int }

const netdataLookAhead = 8

func (n *netdata) firing(values []float64) bool {
	last := len(values) - 1
	if last < 60 {
		return false
	}
	before := 0.0
	for _, v := range values[last-60 : last-50] {
		before = max(before, v)
	}
	left := (100 - values[last]) / (values[last] - before)
	if n.holds = max(0, n.holds-1); left > 0 && (left < netdataLookAhead || n.holds > 0 && left < 48) {
		n.holds = 15
	}
	return n.holds > 0
}

// MixinAlerts returns when the mixin's alert began and ended, for rows in percent of the limit. Each
// value holds until the next row. Times are Unix seconds.
func MixinAlerts(times []int64, values []float64) (all [][2]int64) {
	var m mixin
	var minutes []float64
	row, fired := 0, false
	for at := times[0]; at <= times[len(times)-1]; at += 60 {
		for row+1 < len(times) && times[row+1] <= at {
			row++
		}
		minutes = append(minutes, values[row])
		firing := m.firing(minutes)
		if firing && !fired {
			all = append(all, [2]int64{at})
		}
		if fired = firing; firing {
			all[len(all)-1][1] = at
		}
	}
	return all
}
