package evidence

import (
	"testing"

	"github.com/forestall/forestall/api/forestall"
)

func TestWritesAreDeclinedOnlyIfMostFail(t *testing.T) {
	// One character per second: 100 writes, a rejection, both, or nothing.
	for seconds, want := range map[string]bool{
		"++++xxxxx":                 true,
		"++++x":                     false,
		"bbbbbbbbb":                 false,
		"xxxxx+":                    false,
		"xxxxx....................": false,
		"+x...x...x...x...x...x":    true,
	} {
		var s statements
		counts := map[rune]forestall.EndpointStatus{'+': {Writes: 100}, 'x': {Declined: 1}, 'b': {Writes: 100, Declined: 1}}
		for i, c := range seconds {
			s.add(&forestall.EndpointStatus{}, new(counts[c]), at(i))
		}
		if got := s.mostlyDeclined(at(len(seconds))); got != want {
			t.Errorf("%s: got %v", seconds, got)
		}
	}
}
