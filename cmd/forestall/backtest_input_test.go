package main

import (
	"os"
	"strings"
	"testing"
)

func TestBacktestReadsExportsWithoutLabels(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.Mkdir("exports", 0o700); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{"a.csv": "time,cpu\n01/02/2026,1\n", "b.csv": "Time; cpu\r2026-01-01 00:00; 1,5\r2026-01-01 00:05; n/a\r"} {
		if err := os.WriteFile("exports/"+name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, tt := range []struct {
		flags, want string
		ok          bool
	}{
		{"--out scores", "set --date-order", false},
		{"--out scores --date-order dmy --limit cpu=100 --incident 2026-01-01T00:05:00Z", "not numbers: 1", true},
		{"--out .", "would overwrite the input", false},
		{"--out scores --last 7d", "--last requires --from", false},
	} {
		r := runCLI(t.Context(), nil, "", "", false, strings.Fields("backtest --data exports "+tt.flags)...)
		scores, _ := os.ReadFile("scores/exports/b.csv")
		if (r.code == 0) != tt.ok || !strings.Contains(r.err, tt.want) || !strings.Contains(string(scores), "\n1767225900,") {
			t.Errorf("%s: %+v\n%s", tt.flags, r, scores)
		}
	}
}
