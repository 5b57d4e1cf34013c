package timetable

import (
	"cmp"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// clock parses the time column.
type clock struct {
	zone  *time.Location
	order string // dmy or mdy; empty accepts whichever is valid
	dates bool   // the heading suggests dates, so 20260131 is one

	dayFirst, monthFirst, ambiguous tally
	fractions, others               bool // among the numbers: spreadsheet days with a fraction, and non-days
}

var (
	timeOfDay   = regexp.MustCompile(`(?i)[T_,\s]+(\d{1,2}):(\d\d)(?::(\d\d)(?:[.,]\d+)?)?[\s\pZ]*([AP]M)?\s*(Z|UTC|GMT)?(?:([+-]\d\d?):?(\d\d)?(?: [A-Z]+)?)?$`)
	numericDate = regexp.MustCompile(`^(\d{1,4})([-/.]) ?(\d{1,2})[-/.] ?(\d{1,4})$`)
	wordedDates = []string{"2 Jan 2006", "2-Jan-2006", "2-Jan-06", "Jan 2 2006", "January 2 2006", "2 January 2006", "Mon 2 Jan 2006", "Mon Jan 2 2006", "Monday January 2 2006"}
)

func isDigits(s string) bool { return s != "" && strings.Trim(s, "0123456789") == "" }

func atoi(s string) int {
	n, _ := strconv.Atoi(s) // an omitted part is 0
	return n
}

// ParseTime reads one time in any unambiguous format of the time column.
func ParseTime(text string, o Options) (int64, error) {
	c := clock{zone: cmp.Or(o.Zone, time.UTC), order: o.DateOrder, dates: true}
	if !c.observe(1, text) || c.settle() != nil {
		return 0, fmt.Errorf("%q is not a time; use a date such as 2026-01-31T14:00:00Z", text)
	}
	at, _ := c.parse(text)
	return at, nil
}

// timeNumber reads a numeric time, whose digits a spreadsheet may have grouped.
func timeNumber(cell string) (float64, bool) {
	if n, err := strconv.ParseInt(cell, 10, 64); err == nil {
		return float64(n), true
	}
	if strings.Contains(cell, ":") {
		return 0, false
	}
	v := (&numbers{}).parse(cell)
	if comma := (&numbers{comma: true}).parse(cell); math.IsNaN(v) {
		v = comma
	}
	return v, math.Abs(v) < 1e19
}

// observe collects hints about the format, and reports whether cell is a time.
func (c *clock) observe(line int, cell string) bool {
	if v, ok := timeNumber(cell); ok {
		c.fractions, c.others = c.fractions || v != math.Trunc(v), c.others || v < 30000 || v > 70000
		return true
	}
	if _, ok := c.parse(cell); !ok {
		return false
	}
	date, _, _ := strings.Cut(strings.ReplaceAll(cell, ". ", "."), " ")
	date, _, _ = strings.Cut(strings.TrimSuffix(date, ","), "T")
	switch m := numericDate.FindStringSubmatch(date); {
	case m == nil || len(m[1]) == 4:
	case atoi(m[3]) > 12:
		c.monthFirst.add(line, cell)
	case atoi(m[1]) > 12:
		c.dayFirst.add(line, cell)
	case atoi(m[1]) != atoi(m[3]):
		c.ambiguous.add(line, cell)
	}
	return true
}

// settle fixes the date order for the whole file.
func (c *clock) settle() error {
	switch {
	case c.order != "":
	case c.dayFirst.n > 0 && c.monthFirst.n > 0:
		return fmt.Errorf("%s and %s have different date orders; use one format", c.dayFirst.first, c.monthFirst.first)
	case c.dayFirst.n > 0:
		c.order = "dmy"
	case c.monthFirst.n > 0:
		c.order = "mdy"
	case c.ambiguous.n > 0:
		return fmt.Errorf("%s could have the day or the month first; set --date-order dmy or --date-order mdy", c.ambiguous.first)
	}
	return nil
}

// parse returns Unix seconds.
func (c *clock) parse(cell string) (int64, bool) {
	if v, ok := timeNumber(cell); ok {
		return c.fromNumber(cell, v), true
	}
	if t, err := time.Parse(time.RFC3339, cell); err == nil {
		return t.Unix(), true
	}
	m := timeOfDay.FindStringSubmatch(cell)
	if m == nil {
		m = make([]string, 8)
	}
	day, ok := c.date(strings.TrimSuffix(cell, m[0]))
	hour, minute, second, zone := atoi(m[1]), atoi(m[2]), atoi(m[3]), c.zone
	if m[4] != "" {
		if hour %= 12; strings.EqualFold(m[4], "PM") {
			hour += 12
		}
	}
	if m[6] != "" {
		zone = time.FixedZone("", atoi(m[6])*3600+atoi(m[6][:1]+m[7])*60)
	} else if m[5] != "" {
		zone = time.UTC
	}
	return time.Date(day.Year(), day.Month(), day.Day(), hour, minute, second, 0, zone).Unix(), ok && hour <= 24 && minute < 60 && second <= 60
}

func (c *clock) fromNumber(cell string, v float64) int64 {
	if len(cell) == 14 || len(cell) == 8 && c.dates {
		if t, err := time.ParseInLocation("20060102150405"[:len(cell)], cell, c.zone); err == nil && t.Year() >= 1990 && t.Year() < 2100 {
			return t.Unix()
		}
	}
	if !c.others && (c.fractions || c.dates) { // a spreadsheet's day number
		return time.Date(1899, 12, 30, 0, 0, int(math.Round(v*86400)), 0, c.zone).Unix()
	}
	for math.Abs(v) >= 1e11 { // milliseconds, microseconds or nanoseconds
		v = math.Round(v) / 1000
	}
	return int64(math.Floor(v))
}

func (c *clock) date(text string) (time.Time, bool) {
	layouts := wordedDates
	if m := numericDate.FindStringSubmatch(text); m != nil {
		switch text = m[1] + " " + m[3] + " " + m[4]; {
		case len(m[1]) == 4:
			layouts = []string{"2006 1 2"}
		case c.order == "mdy" || c.order == "" && atoi(m[3]) > 12:
			layouts = []string{"1 2 2006", "1 2 06"}
		default:
			layouts = []string{"2 1 2006", "2 1 06"}
		}
	}
	for _, layout := range layouts {
		if t, err := time.Parse(layout, strings.ReplaceAll(strings.TrimSuffix(text, " @"), ",", "")); err == nil {
			return t, true
		}
	}
	return time.Time{}, false
}
