package duplicate

import "testing"

func TestDataDirectoryCopiedToAnotherHostIsDetected(t *testing.T) {
	was := origin{Hardware: "h1", System: "s1", Address: "a1"}
	for name, tt := range map[string]struct {
		now   origin
		other bool
	}{
		"reboot":                    {was, false},
		"new address":               {origin{Hardware: "h1", System: "s1", Address: "a2"}, false},
		"new address, without root": {origin{System: "s1", Address: "a2"}, false},
		"new mainboard":             {origin{Hardware: "h2", System: "s1", Address: "a1"}, false},
		"reinstalled system":        {origin{Hardware: "h1", System: "s2", Address: "a1"}, false},
		"cloned VM":                 {origin{Hardware: "h2", System: "s1", Address: "a2"}, true},
		"copied with configuration": {origin{Hardware: "h2", System: "s2", Address: "a1"}, true},
	} {
		if got := was.otherHost(tt.now); got != tt.other {
			t.Errorf("%s: another host: %t", name, got)
		}
	}
}
