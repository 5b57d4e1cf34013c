// Package format turns values into text for the terminal: tables, durations, counts and escaped
// strings. It has no knowledge of commands or API objects.
package format

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"text/tabwriter"
)

// Table writes aligned rows under a header of space-separated titles. An empty cell is shown as a
// dash, and a cell of one space as blank.
func Table(w io.Writer, header string, rows [][]string) {
	var b bytes.Buffer
	t := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	if header != "" {
		fmt.Fprintln(t, strings.ReplaceAll(header, " ", "\t"))
	}
	for _, r := range rows {
		for i := range r {
			r[i] = EscapeControls(r[i], "")
			if r[i] == "" {
				r[i] = "-"
			}
		}
		fmt.Fprintln(t, strings.Join(r, "\t"))
	}
	t.Flush()
	for line := range strings.Lines(b.String()) {
		fmt.Fprintln(w, strings.TrimRight(line, " \n"))
	}
}

// Facts writes pairs of a name and a value, one per line. It omits pairs with an empty value.
func Facts(w io.Writer, pairs ...string) {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for i := 0; i+1 < len(pairs); i += 2 {
		if pairs[i+1] != "" {
			fmt.Fprintf(t, "%s\t%s\n", pairs[i], EscapeControls(pairs[i+1], ""))
		}
	}
	t.Flush()
}

// Style holds the terminal features that output may use.
type Style struct{ Color bool }

// Mark returns a check mark or a cross.
func (s Style) Mark(ok bool) string {
	sign, color := "✗", "31"
	if ok {
		sign, color = "✓", "32"
	}
	if !s.Color {
		return sign
	}
	return "\x1b[" + color + "m" + sign + "\x1b[0m"
}

// Bar draws a percentage as a bar of 20 cells. Any positive value fills at least one.
func Bar(percent float64) string {
	n := min(max(int(percent/5+0.5), 0), 20)
	if n == 0 && percent > 0 {
		n = 1
	}
	return strings.Repeat("█", n) + strings.Repeat("░", 20-n)
}
