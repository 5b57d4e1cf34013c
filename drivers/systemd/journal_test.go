package systemd

import (
	"strings"
	"testing"
)

func TestJournalEntriesAreCopiedAsLengthLimitedLines(t *testing.T) {
	long := "ERROR " + strings.Repeat("x", 5000)
	for entry, want := range map[string]string{
		`{"MESSAGE":"` + long + `","PRIORITY":"6"}`:      long[:maxEntry],
		`{"MESSAGE":[97,27,10,98],"PRIORITY":"3"}`:       "error: a\x1b",
		`{"MESSAGE":["one","two"],"PRIORITY":["2","6"]}`: "error: one",
		`{"MESSAGE":[[97,27],"two"],"PRIORITY":null}`:    "a\x1b",
	} {
		var log strings.Builder
		if err := copyEntries(&log, strings.NewReader(entry)); log.String() != want+"\n" {
			t.Errorf("%.60s: got %.60q (%v)", entry, log.String(), err)
		}
	}
}
