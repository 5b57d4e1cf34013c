package evidence

import "testing"

func TestFigureFormatsUnitsAndRoundsDigits(t *testing.T) {
	for _, x := range []struct {
		value float64
		unit  string
		want  string
	}{
		{24570, "bytes_per_second", "24 KiB/s"},
		{9.4e-10, "bytes_per_second", "0 B/s"},
		{9.4e-10, "per_second", "0/s"},
		{0.004, "per_second", "0.004/s"},
		{0, "count", "0"},
		{0.25, "seconds", "250 ms"},
		{0.5, "ratio", "50 %"},
	} {
		if got := figure(x.value, x.unit); got != x.want {
			t.Errorf("%g %s is written %q, want %q", x.value, x.unit, got, x.want)
		}
	}
}
