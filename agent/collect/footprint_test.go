package collect

import "testing"

func TestMemoryGrowthIsExpectedOnlyIfMaxHeapFitsLimit(t *testing.T) {
	const limit = 1000
	for name, tt := range map[string]struct {
		f                  footprint
		heap, native, want float64 // the heap grows first, from 100, and then the rest, from 50
	}{
		"heap":                       {footprint{maxSize: 850}, 850, 50, expected},
		"heap that does not fit":     {footprint{maxSize: 980}, 700, 50, 0},
		"native memory":              {footprint{maxSize: 700}, 300, 150, 0},
		"native memory near limit":   {footprint{maxSize: 900}, 900, 80, 0},
		"no counters":                {footprint{maxSize: 750, unmeasured: true}, 750, 50, expected},
		"no counters, native memory": {footprint{maxSize: 500, unmeasured: true}, 500, 150, 0},
	} {
		var share heapShare
		var total Sample
		for heap, native := 100.0, 50.0; heap < tt.heap || native < tt.native; {
			if heap < tt.heap {
				heap++
			} else {
				native++
			}
			total = Sample{Value: heap + native, Limit: limit}
			share.discount(&total, heap, tt.f)
		}
		if total.Doubt != tt.want {
			t.Errorf("%s: doubt %v, want %v", name, total.Doubt, tt.want)
		}
	}
}

func TestMaxHeapFollowsTheJVMFlags(t *testing.T) {
	for _, tt := range []struct {
		environ, cmdline string
		want             float64
	}{
		{"", "java\x00", 250},
		{"", "java\x00-XX:MaxRAMPercentage=75.0\x00", 750},
		{"A=1\x00JAVA_TOOL_OPTIONS=-Xmx2g\x00", "java\x00", 2 << 30},
		{"JDK_JAVA_OPTIONS=-Xmx2g\x00", "java\x00-Xmx64M\x00", 64 << 20},
	} {
		dir := t.TempDir()
		write(t, tt.environ, dir, "environ")
		write(t, tt.cmdline, dir, "cmdline")
		if got := maxHeap(dir, 1000); got != tt.want {
			t.Errorf("%q %q: got %v, want %v", tt.environ, tt.cmdline, got, tt.want)
		}
	}
}

func TestHeapStillFullAfterGCIsReportedAtLimit(t *testing.T) {
	var g generations
	var s sink
	for major := range 3 {
		g.sample(gcReading{eden: 100, retained: 880, limit: 1000, major: float64(major), overflows: true}, &s)
	}
	if got := s.samples[2]; got.Value != got.Limit || got.Doubt != 0 {
		t.Errorf("got %+v", got)
	}
}
