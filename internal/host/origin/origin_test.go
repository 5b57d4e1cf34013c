package origin

import "testing"

func TestDataDirectoryCopiedToAnDiffersIsDetected(t *testing.T) {
	was := Host{Hardware: "h1", System: "s1", Address: "a1"}
	for name, tt := range map[string]struct {
		now   Host
		other bool
	}{
		"reboot":                    {was, false},
		"new address":               {Host{Hardware: "h1", System: "s1", Address: "a2"}, false},
		"new address, without root": {Host{System: "s1", Address: "a2"}, false},
		"new mainboard":             {Host{Hardware: "h2", System: "s1", Address: "a1"}, false},
		"reinstalled system":        {Host{Hardware: "h1", System: "s2", Address: "a1"}, false},
		"cloned VM":                 {Host{Hardware: "h2", System: "s1", Address: "a2"}, true},
		"copied with configuration": {Host{Hardware: "h2", System: "s2", Address: "a1"}, true},
	} {
		if got := was.Differs(tt.now); got != tt.other {
			t.Errorf("%s: another host: %t", name, got)
		}
	}
}
