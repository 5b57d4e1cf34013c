package timetable

import (
	"bytes"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
	"unicode"
)

// layout describes where a file's header and times are.
type layout struct {
	data       []byte
	delimiter  rune
	header     []string
	headerLine int
	time       int
	timeOfDay  int // a separate column that completes the date, or -1
}

var timeHeadings = []string{"timestamp", "datetime", "date", "time", "ts", "epoch", "unixtime"}

// key reduces a heading such as "Time (UTC)" or "@timestamp" to lower-case letters and digits.
func key(heading string) string {
	heading, _, _ = strings.Cut(heading, "(")
	return strings.Map(func(r rune) rune {
		if unicode.IsLetter(r) || unicode.IsDigit(r) {
			return unicode.ToLower(r)
		}
		return -1
	}, heading)
}

// eachRow calls f for each row after the header that is not blank. Cells are trimmed,
// and short rows are padded. f returns io.EOF to stop early.
func (l layout) eachRow(f func(line int, row []string) error) error {
	r := csv.NewReader(bytes.NewReader(l.data))
	r.Comma, r.FieldsPerRecord, r.LazyQuotes, r.ReuseRecord, r.TrimLeadingSpace = l.delimiter, -1, true, true, l.delimiter != '\t'
	for {
		row, err := r.Read()
		if err == nil {
			line, _ := r.FieldPos(0)
			err = l.visit(line, row, f)
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

func (l layout) visit(line int, row []string, f func(int, []string) error) error {
	blank := true
	for i, cell := range row {
		// Detect an unclosed quote, which would silently merge the following rows into one cell.
		if _, rest, _ := strings.Cut(cell, "\n"); l.header != nil && line > l.headerLine && strings.Count(rest, string(l.delimiter)) >= len(l.header)-1 {
			return fmt.Errorf("line %d: a quote is not closed; remove or double it", line)
		}
		row[i] = strings.TrimFunc(cell, func(r rune) bool {
			return unicode.IsSpace(r) || r == '\'' || r == '\u200b' || r == '\ufeff' || r == '\x1a'
		})
		blank = blank && row[i] == ""
	}
	if blank || line <= l.headerLine {
		return nil
	}
	for len(row) < len(l.header) {
		row = append(row, "")
	}
	return f(line, row)
}

func (l layout) timeCell(row []string) string {
	if l.timeOfDay >= 0 {
		return row[l.time] + " " + row[l.timeOfDay]
	}
	return row[l.time]
}

// detectLayout tries each of the first rows as the header, with each delimiter.
func detectLayout(data []byte, timeColumn string) (best layout, err error) {
	if bytes.IndexByte(data[:min(len(data), 1024)], 0) >= 0 {
		return best, errors.New("this is not a text file; export it as CSV")
	}
	highest := 0
	for _, delimiter := range ",;\t|" {
		var candidates []layout
		_ = layout{data: data, delimiter: delimiter}.eachRow(func(line int, row []string) error { // a wrong delimiter may fail
			if candidates = append(candidates, layout{data, delimiter, slices.Clone(row), line, -1, -1}); len(candidates) == 100 {
				return io.EOF
			}
			return nil
		})
		for i, l := range candidates {
			var next []string
			if i+1 < len(candidates) {
				next = candidates[i+1].header
			}
			if rank := l.findTime(next, timeColumn); rank > highest {
				best, highest = l, rank
			}
		}
	}
	if highest == 0 {
		return best, errors.New("found no header with a timestamp column and a metric; add one, such as timestamp,cpu, or set --time-column")
	}
	return best, nil
}

// findTime locates the time column, using the row after the header. It returns 0 if l.header
// is not a header row, and otherwise a rank that is higher the more certain the match is.
func (l *layout) findTime(next []string, timeColumn string) (rank int) {
	isDate := func(cell string) bool {
		at, ok := (&clock{zone: time.UTC}).parse(cell)
		return ok && at > 6e8 && at < 4e9
	}
	if len(l.header) < 2 || slices.ContainsFunc(l.header, isDate) {
		return 0
	}
	column := func(name string) int {
		return slices.IndexFunc(l.header, func(h string) bool { return key(h) == key(name) })
	}
	names := timeHeadings
	if timeColumn != "" {
		names = []string{timeColumn}
	}
	for _, name := range names {
		if l.time = column(name); l.time >= 0 {
			rank = 2
			break
		}
	}
	if l.time < 0 && timeColumn == "" {
		l.time = 0
	}
	if l.time < 0 || len(next) != len(l.header) && rank == 0 || l.time >= len(next) {
		return rank
	}
	if isDate(next[l.time]) {
		rank++
	}
	if !strings.Contains(next[l.time], ":") && !isDigits(next[l.time]) {
		l.timeOfDay = slices.IndexFunc(next[:min(len(next), len(l.header))], func(cell string) bool { return strings.Contains(cell, ":") && isDate("2000-01-01 "+cell) })
	}
	return rank
}
