package evidence

import (
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/forestall/forestall/agent/collect"
)

// Reasons are read at three in the morning: a name, numbers with units, and
// what follows. They are built once a second per signal, so by appending.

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

// words makes "memory data" of memory.data and app_latency.p99.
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
	return words(s.Series)
}

// figure writes v with its unit and about three digits.
func figure(v float64, unit string) string {
	switch unit {
	case "bytes":
		return scaled(v, 1024, []string{" B", " KiB", " MiB", " GiB", " TiB"})
	case "seconds":
		if math.Abs(v) < 1 {
			return number(v*1000) + " ms"
		}
		return number(v) + " s"
	case "ratio":
		return percent(v)
	case "bytes_per_second":
		return speed(v, "bytes")
	case "per_second":
		return rate(v)
	default:
		return number(v)
	}
}

// of writes "93 MiB of 128 MiB".
func of(v, limit float64, unit string) string { return figure(v, unit) + " of " + figure(limit, unit) }

func speed(v float64, unit string) string { return figure(v, unit) + "/s" }

func rate(v float64) string { return number(v) + "/s" }

func percent(v float64) string { return number(v*100) + " %" }

func scaled(v, step float64, units []string) string {
	i := 0
	for math.Abs(v) >= step && i < len(units)-1 {
		v /= step
		i++
	}
	return number(v) + units[i]
}

func number(v float64) string {
	a := math.Abs(v)
	digits := 0
	switch {
	case a < 0.0001: // an average that fades for ever is nothing
		return "0"
	case a < 0.01:
		return strconv.FormatFloat(v, 'g', 2, 64)
	case a < 1:
		digits = 2
	case a < 100:
		digits = 1
	}
	s := strconv.FormatFloat(v, 'f', digits, 64)
	if digits > 0 {
		s = strings.TrimSuffix(strings.TrimRight(s, "0"), ".")
	}
	return s
}

// span writes a time in its largest fitting unit: 31 s, 4 min, 7.5 h, 12 d.
func span(d time.Duration) string {
	switch s := d.Seconds(); {
	case s < 90:
		return strconv.FormatFloat(math.Round(s), 'f', 0, 64) + " s"
	case s < 90*60:
		return strconv.FormatFloat(math.Round(s/60), 'f', 0, 64) + " min"
	case s < 48*3600:
		return number(s/3600) + " h"
	case s < 3*365*86400:
		return number(s/86400) + " d"
	default:
		return "years"
	}
}
