package served

import (
	"testing"
	"time"
)

func TestOutageWhoseBeginningWasNotCountedIsPartial(t *testing.T) {
	var o Outages
	for i, c := range []Count{{Failed: 10}, {Failed: 10}, {Done: 10}} {
		o.Add(c, time.Unix(int64(1000+i), 0))
	}
	if got := o.List(); len(got) != 1 || !got[0].Partial {
		t.Errorf("%+v", got)
	}
}

func TestDowntimeLastsFromOneResponseToTheNext(t *testing.T) {
	// One character per second: a response, a failed request, both, or nothing.
	for seconds, want := range map[string]time.Duration{
		"++xxx++":         4 * time.Second,
		"++..xxx.++":      7 * time.Second, // a request fails only after its timeout
		"+........xx+":    3 * time.Second,
		"+xx.........+":   2 * time.Second,
		"++bbb++":         0,
		"+xx+xx+":         6 * time.Second,
		"+........bbxx++": 3 * time.Second,
	} {
		var o Outages
		counts := map[rune]Count{'+': {Done: 10}, 'x': {Failed: 10}, 'b': {Done: 5, Failed: 5}}
		for i, c := range seconds {
			o.Add(counts[c], time.Unix(int64(1000+i), 0))
		}
		if got := o.List(); len(got) != 1 || got[0].Downtime != want {
			t.Errorf("%s: %+v, want a downtime of %s", seconds, got, want)
		}
	}
}
