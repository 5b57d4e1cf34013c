package evidence

import (
	"strings"
	"time"

	"github.com/forestall/forestall/agent/collect"
	"github.com/forestall/forestall/internal/problem"
)

// text concatenates the parts of a reason. Reasons are built once a second per signal, so it
// avoids fmt. Operators read them during incidents: give a name, numbers with units, and the
// consequence.

func text(b []byte, parts ...string) string {
	n := len(b)
	for _, p := range parts {
		n += len(p)
	}
	out := make([]byte, 0, n)
	out = append(out, b...)
	for _, p := range parts {
		out = append(out, p...)
	}
	return string(out)
}

// words converts a series name such as memory.data to "memory data".
func words(series string) string {
	return strings.Map(func(r rune) rune {
		if r == '.' || r == '_' {
			return ' '
		}
		return r
	}, series)
}

// subjectOf returns the name of a sample's series in a reason.
func subjectOf(s *collect.Sample) string {
	if s.Subject != "" {
		return s.Subject
	}
	if name, point, ok := strings.Cut(s.Series, " /"); ok {
		return words(name) + " /" + point
	}
	return words(s.Series)
}

// figure formats v with its unit and about three digits.
func figure(v float64, unit string) string { return problem.Quantity(v, unit) }

// of formats a value and its limit, such as "93 MiB of 128 MiB".
func of(v, limit float64, unit string) string { return figure(v, unit) + " of " + figure(limit, unit) }

func speed(v float64, unit string) string { return figure(v, unit) + "/s" }

func rate(v float64) string { return figure(v, "per_second") }

func percent(v float64) string { return figure(v, "ratio") }

func number(v float64) string { return problem.Number(v) }

func span(d time.Duration) string { return problem.Span(d) }
