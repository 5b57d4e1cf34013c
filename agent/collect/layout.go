//go:build linux

package collect

import (
	"bytes"
	"slices"
	"strconv"
	"strings"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
)

// layout lists the lines of the last parsed scrape. Most scrapes have the same series in the same
// order, and then only their values need to be read.
type layout struct {
	families map[string]*dto.MetricFamily
	lines    []layoutLine
}

type layoutLine struct {
	prefix string // up to the last space
	value  *float64
}

// parse returns the metrics in text, which has only samples. They are valid until the next call.
func (l *layout) parse(text []byte) (map[string]*dto.MetricFamily, error) {
	if l.families != nil && l.update(text) {
		return l.families, nil
	}
	*l = layout{}
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(bytes.NewReader(text))
	if err != nil {
		return nil, err
	}
	l.learn(text, families)
	return families, nil
}

// learn pairs each line with its metric, unless the value is not the last field of some line.
func (l *layout) learn(text []byte, families map[string]*dto.MetricFamily) {
	used := map[string]int{}
	for line := range strings.Lines(string(text)) {
		name, end := line[:max(0, strings.IndexAny(line, "{ \t"))], strings.LastIndexByte(line, ' ')+1
		metrics := families[name].GetMetric()
		if _, ok := parseValue([]byte(line[end:])); !ok || used[name] >= len(metrics) {
			return
		}
		m := metrics[used[name]]
		if used[name]++; m.TimestampMs != nil || m.Untyped == nil {
			return
		}
		l.lines = append(l.lines, layoutLine{line[:end], m.Untyped.Value})
	}
	l.families = families
}

// update stores the values in text, and reports whether nothing else differs from the last scrape.
func (l *layout) update(text []byte) (ok bool) {
	for _, known := range l.lines {
		var current []byte
		n := len(known.prefix)
		if current, text = line(text); len(current) < n || string(current[:n]) != known.prefix {
			return false
		}
		if *known.value, ok = parseValue(current[n:]); !ok {
			return false
		}
	}
	return len(text) == 0
}

func parseValue(b []byte) (float64, bool) {
	v, err := strconv.ParseFloat(string(bytes.TrimSuffix(b, []byte("\n"))), 64)
	return v, err == nil && !slices.ContainsFunc(b, func(c byte) bool { return c == 'x' || c == 'X' || c == '_' }) // the format has no hexadecimal numbers
}
