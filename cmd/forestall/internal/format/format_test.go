package format

import (
	"strings"
	"testing"
	"time"
)

func TestTableCellCannotImitateLinesOrControlTerminal(t *testing.T) {
	var out strings.Builder
	Table(&out, "", [][]string{{"größer\n\x1b[2K\u202e"}})
	if want := `größer\n\x1b[2K\u202e` + "\n"; out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}

func TestBarShowsAnyPositivePercentage(t *testing.T) {
	for p, want := range map[float64]int{0: 0, 0.1: 1, 50: 10, 99.9: 20, 100: 20, 140: 20, -3: 0} {
		if got := strings.Count(Bar(p), "█"); got != want {
			t.Errorf("%v %%: %d cells, want %d", p, got, want)
		}
	}
}

func TestDurationUsesShortForm(t *testing.T) {
	for d, want := range map[time.Duration]string{
		0: "0s", 30 * time.Second: "30s", 90 * time.Second: "1m30s", time.Minute: "1m", 10 * time.Minute: "10m", time.Hour: "1h", 90 * time.Minute: "1h30m",
		24 * time.Hour: "24h", 48 * time.Hour: "2d", 30 * 24 * time.Hour: "30d", 250 * time.Millisecond: "250ms", time.Hour + time.Second: "1h0m1s",
	} {
		if got := Duration(d); got != want {
			t.Errorf("%v: %s, want %s", d, got, want)
		}
	}
}
