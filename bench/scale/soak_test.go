package main

import "testing"

func TestSoakFailsOnGrowth(t *testing.T) {
	for values, flat := range map[[3]float64]bool{
		{100, 104, 102}: true,
		{130, 100, 101}: true,
		{100, 106, 112}: false,
		{130, 100, 115}: false,
	} {
		var samples [][]reading
		for i, v := range values {
			samples = append(samples, []reading{{"heap", v}, {auditLog, float64(i)}})
		}
		results := table{cells: map[string][]string{}}
		if err := results.addGrowth(samples); (err == nil) != flat {
			t.Errorf("%v: got %v, want flat=%t", values, err, flat)
		}
	}
}
