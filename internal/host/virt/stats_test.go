package virt

import (
	"maps"
	"testing"
	"time"
)

func TestSamplerComputesRatesAndSkipsResetCounters(t *testing.T) {
	var s Sampler
	for i, step := range []struct {
		delay float64 // cumulative nanoseconds
		want  map[string]float64
	}{
		{5e9, map[string]float64{"guest.memory.used": 600 << 10}},
		{6e9, map[string]float64{"guest.memory.used": 600 << 10, "hypervisor.cpu.steal": 0.5}},
		{1e9, map[string]float64{"guest.memory.used": 600 << 10}},
	} {
		got := map[string]float64{}
		for _, x := range s.convert(map[string]float64{
			"state.state": 1, "balloon.available": 1000, "balloon.usable": 400, "vcpu.current": 1, "vcpu.maximum": 2, "vcpu.0.delay": step.delay,
		}, time.Unix(int64(2*i), 0)) {
			got[x.Series] = x.Value
		}
		if !maps.Equal(got, step.want) {
			t.Errorf("reading %d: got %v, want %v", i, got, step.want)
		}
	}
}

func TestStaleGuestMemoryIsOmitted(t *testing.T) {
	var s Sampler
	for _, step := range []struct {
		second  int64
		updated float64
		samples int
	}{{100, 99, 1}, {120, 99, 1}, {140, 99, 0}, {160, 159, 1}} {
		stats := map[string]float64{"state.state": 1, "balloon.available": 1000, "balloon.usable": 400, "balloon.last-update": step.updated}
		if got := s.convert(stats, time.Unix(step.second, 0)); len(got) != step.samples {
			t.Errorf("at %d s: %v", step.second, got)
		}
	}
}
